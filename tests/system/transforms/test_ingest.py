"""Transforms on ingest: what the module removes is never stored, for Kafka and MQTT alike."""

import json
import subprocess

import pytest
from confluent_kafka import Producer

from support import PATIENCE_SECONDS, Broker, wait_until
from support.kafka import Connection, batch
from support.mosquitto import Mosquitto, table
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, PUBREC, Client, publish_packet
from support.producers import produce, records_of
from support.transforms import deploy, is_stored, module, read, read_until

REQUEST_TIMED_OUT, INVALID_RECORD = 7, 87
REFUSED = 0x83


def person(secret):
    return json.dumps({"name": "visible", "ssn": secret})


@pytest.mark.default
def test_what_the_module_removes_is_in_no_file(broker):
    for topic in ("raw", "mqtt"):
        deploy(broker, f"redact-{topic}", "redact", f"-i {topic} --on ingest")
    # At once after a start too, while the module is still being loaded.
    broker.kill()
    broker.start()
    produce(broker, "raw", [person("secret-kafka")])
    with Connection(broker.bootstrap) as connection:
        refused = connection.try_produce("raw", 0, batch(records_of([person("a"), "secret-bad"])))
    assert (refused.error_code, refused.record_errors[0].batch_index) == (INVALID_RECORD, 1)

    watcher = Client(broker.mqtt_port, "watcher")
    watcher.subscribe(1, ("people/#", 0))
    sensor = Client5(broker.mqtt_port, "sensor", session_expiry=60)
    sensor.publish("people/a", person("secret-retained"), 1, 1, retain=True)
    sensor.publish("people/a", "secret-not-json", 1, 2, retain=True)
    sensor.publish("people/b", person("secret-exact"), 2, 3, retain=True)
    reasons = [sensor.acknowledged(kind, number) for number, kind in ((1, PUBACK), (2, PUBACK))]
    assert [*reasons, sensor.acknowledged(PUBREC, 3)] == [0, REFUSED, 0]
    Client(broker.mqtt_port, "dying", will=("people/c", person("secret-will"), 1, True)).close()
    redacted = person(None).encode()
    assert [watcher.message()[1] for _ in range(3)] == [redacted] * 3
    wait_until(lambda: broker.admin_json("/mqtt")["retained_messages"] == 3, "retained messages")
    late = Client(broker.mqtt_port, "late")
    late.subscribe(1, ("people/#", 0))
    assert [late.message()[1] for _ in range(3)] == [redacted] * 3

    assert [record.value for record in read(broker, "raw")] == [redacted]
    assert "dead-letter" not in broker.cli("topic", "list").stdout
    assert is_stored(broker, "visible") and not is_stored(broker, "secret-")


@pytest.mark.default
def test_an_idempotent_producer_works_when_its_records_are_dropped(broker):
    deploy(broker, "thin", "probe", "-i raw --on ingest --var DROP=x")
    batches = [(0, ["ax", "b", "cx"]), (3, ["dx", "ex"]), (5, ["f"])]
    for _ in range(2):
        with Connection(broker.bootstrap) as connection:
            for sequence, values in batches * 2:
                records = batch(records_of(values), producer=(7, 0, sequence))
                assert connection.produce("raw", 0, records) == sequence
        broker.kill()
        broker.start()
    assert produce(broker, "raw", ["gx"]) == -1
    assert [(one.offset, one.value) for one in read(broker, "raw")] == [(1, b"b"), (5, b"f")]


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_real_clients_write_and_read_a_log_with_gaps(broker, codec):
    broker.cli("topic", "create", "gaps", "-c", "compression.type=lz4")
    deploy(broker, "thin", "probe", "-i gaps --on ingest --var DROP=x")
    options = {"enable.idempotence": True, "compression.type": codec, "batch.num.messages": 7}
    producer, reports = Producer({"bootstrap.servers": broker.bootstrap, **options}), []
    # Runs of dropped records make empty batches, also at the end of the log.
    values = [f"{number}{'x' * (number % 50 > 20)}" for number in range(1000)]
    for value in values:
        producer.produce("gaps", value, on_delivery=lambda *report: reports.append(report))
    assert producer.flush(PATIENCE_SECONDS) == 0
    assert [(error, one.offset()) for error, one in reports] == [(None, n) for n in range(1000)]
    expected = "".join(f"{value} {value}\n" for value in values if "x" not in value)
    kcat = ["kcat", "-b", broker.bootstrap, "-C", "-t", "gaps", "-e", "-q", "-f", "%o %s\n"]
    assert subprocess.check_output(kcat, text=True, timeout=PATIENCE_SECONDS) == expected
    assert broker.cli("consume", "gaps", "-o", "start", "-e", "-f", "%o %v\\n").stdout == expected


def test_a_paused_transform_lets_nothing_pass_and_a_deleted_one_everything(broker):
    deploy(broker, "redact", "redact", "-i raw --on ingest")
    deploy(broker, "redact-mqtt", "redact", "-i mqtt --on ingest")
    for name in ("redact", "redact-mqtt"):
        broker.cli("transform", "pause", name)
    with Connection(broker.bootstrap) as connection:
        refused = connection.try_produce("raw", 0, batch(records_of([person("secret")])))
    assert refused.error_code == REQUEST_TIMED_OUT and "paused" in refused.error_message
    sensor = Client5(broker.mqtt_port, "sensor")
    sensor.publish("a", person("secret"), 1, 1)
    assert sensor.ends(PATIENCE_SECONDS) == []
    broker.cli("transform", "resume", "redact")
    produce(broker, "raw", [person("secret")])
    broker.cli("transform", "delete", "redact")
    produce(broker, "raw", [person("public")])
    assert read_until(broker, "raw", person("public")) == [person(None), person("public")]


def test_a_filter_forgets_the_records_of_a_batch_that_was_not_stored(broker):
    broker.cli("topic", "create", "small", "-c", "max.message.bytes=200")
    deploy(broker, "deadband", "deadband", "-i small --on ingest")
    with Connection(broker.bootstrap) as connection:
        records = batch(records_of(['{"value":1}', "x" * 300]))
        assert connection.try_produce("small", 0, records).error_code != 0
    produce(broker, "small", ['{"value":1}', '{"value":1.1}', "end"])
    assert read_until(broker, "small", "end") == ['{"value":1}', "end"]


def test_a_refused_mqtt_message_takes_no_other_with_it(broker):
    deploy(broker, "probe", "probe", "-i mqtt --on ingest --var DROP=x")
    sensor = Client(broker.mqtt_port, "sensor")
    burst = [publish_packet("t", value, retain=True) for value in ("a", "panic", "b", "cx")]
    sensor.send(b"".join(burst) + publish_packet("t", "end", 1, 1))
    sensor.expect(PUBACK, 1)
    assert read_until(broker, "mqtt", "end") == ["a", "b", "end"]
    wait_until(lambda: b"b" in [one.value for one in read(broker, "__mqtt_retained")], "retaining")
    sensor.subscribe(2, ("t", 0))
    assert sensor.message()[1] == b"b"


def test_a_bridge_goes_on_after_a_refused_message(tmp_path):
    remote = Mosquitto(tmp_path / "mosquitto")
    remote.start()
    declared = (
        f'[[transform]]\nname = "t"\nfile = "{module("probe")}"\n'
        'on = "ingest"\ninput.topic = "mqtt"\nvar.SUFFIX = "!"\n'
    )
    try:
        with Broker(tmp_path, tables=table(f"127.0.0.1:{remote.port}") + declared) as broker:
            wait_until(
                lambda: broker.admin_json("/mqtt")["bridges"][0]["state"] == "running", "the bridge"
            )
            sensor = Client(remote.port, "sensor")
            values = enumerate(("a", "panic secret", "b"), 1)
            sensor.send(b"".join(publish_packet("plant/t", value, 1, n) for n, value in values))
            assert read_until(broker, "mqtt", "b!") == ["a!", "b!"]
            assert broker.metrics().total("sluice_transform_rejected_records_total") == 1
            assert not is_stored(broker, "secret")
    finally:
        remote.stop()


def test_a_filter_forgets_a_retry_that_was_not_stored_again(broker):
    deploy(broker, "deadband", "deadband", "-i raw --on ingest")
    with Connection(broker.bootstrap) as connection:
        for sequence, value in [(0, 5), (1, 9), (0, 5), (2, 5.1)]:
            records = records_of([json.dumps({"value": value})])
            connection.produce("raw", 0, batch(records, producer=(7, 0, sequence)))
    assert [json.loads(one.value)["value"] for one in read(broker, "raw")] == [5, 9, 5.1]


def test_a_message_that_waits_while_its_transform_is_deleted_is_retained_transformed(broker):
    deploy(broker, "probe", "probe", "-i mqtt --on ingest --var SUFFIX=!")
    sensor = Client5(broker.mqtt_port, "sensor")
    sensor.publish("a", "loop", 1, 1)
    sensor.publish("b", "original", 1, 2, retain=True)
    busy = "sluice_transform_busy_microseconds_total"
    wait_until(lambda: broker.metrics().total(busy) > 500_000, "the loop")
    broker.cli("transform", "delete", "probe")
    assert [sensor.acknowledged(PUBACK, number) for number in (1, 2)] == [REFUSED, 0]
    assert [one.value for one in read(broker, "__mqtt_retained")] == [b"original!"]


def test_a_message_does_not_pass_around_its_transform_into_the_catch_all(tmp_path):
    with Broker(tmp_path, {"mqtt.rules": "people/# -> people_raw"}) as broker:
        # The names collide, so the rule's topic cannot be created.
        broker.cli("topic", "create", "people.raw")
        deploy(broker, "redact", "redact", "-i people_raw --on ingest")
        sensor = Client5(broker.mqtt_port, "sensor")
        sensor.publish("people/a", person("secret"), 1, 1)
        assert sensor.acknowledged(PUBACK, 1) >= 0x80
        assert not is_stored(broker, "secret")


@pytest.mark.default
def test_a_stored_will_is_transformed_once_and_before_it_is_stored(broker):
    rules = "people/# -> people; marked/# -> marked"
    broker.stop()
    broker.settings |= {"mqtt.rules": rules, "mqtt.will.grace.ms": 1000}
    broker.start()
    deploy(broker, "redact", "redact", "-i people --on ingest")
    deploy(broker, "mark", "probe", "-i marked --on ingest --var SUFFIX=!")
    wills = {"people/a": person("secret-will"), "people/b": "secret-not-json", "marked/a": "gone"}
    clients = [Client(broker.mqtt_port, one, will=(one, wills[one], 1, True)) for one in wills]
    assert [client.code for client in clients] == [0] * 3
    assert broker.metrics().total("sluice_limit_reached_total", limit="mqtt_will_unstored") == 1
    broker.kill()
    broker.start()
    wait_until(lambda: broker.admin_json("/mqtt")["retained_messages"] == 2, "the wills")
    assert [record.value for record in read(broker, "people")] == [person(None).encode()]
    assert [record.value for record in read(broker, "marked")] == [b"gone!"]
    assert not is_stored(broker, "secret-")


def test_a_will_waits_for_a_paused_transform(broker):
    deploy(broker, "mark", "probe", "-i mqtt --on ingest --var SUFFIX=!")
    device = Client(broker.mqtt_port, "device", will=("status", "gone", 1, False))
    broker.cli("transform", "pause", "mark")
    device.close()
    wait_until(lambda: "it is paused" in broker.log(), "a failed attempt")
    broker.cli("transform", "resume", "mark")
    assert read_until(broker, "mqtt", "gone!") == ["gone!"]


@pytest.mark.default
def test_a_rejected_message_of_an_mqtt_3_client_is_acknowledged_and_counted(broker):
    deploy(broker, "probe", "probe", "-i mqtt --on ingest")
    sensor = Client(broker.mqtt_port, "sensor", clean=False)
    for number, (value, qos) in enumerate([("panic", 1), ("panic", 2), ("good", 1)], 1):
        sensor.publish("t", value, qos, number, retain=True)
        sensor.expect(PUBACK if qos == 1 else PUBREC, number)
    assert [record.value for record in read(broker, "mqtt")] == [b"good"]
    assert broker.metrics().total("sluice_limit_reached_total", limit="mqtt_rejected") == 2
    wait_until(lambda: "rejected" in broker.cli("status", check=False).stdout, "the warning")


def test_subscribers_get_the_messages_of_a_module_that_drops_the_headers(broker):
    deploy(broker, "bare", "probe", "-i mqtt --on ingest")
    sensor = Client(broker.mqtt_port, "sensor")
    sensor.publish("plant/valve", "bare", 1, 1, retain=True)
    sensor.expect(PUBACK, 1)
    [stored] = read(broker, "mqtt")
    assert len(stored.headers) == 3, "mqtt.client is not restored"
    panel = Client(broker.mqtt_port, "panel")
    panel.subscribe(1, ("plant/#", 0))
    assert panel.message()[1] == b"bare"
