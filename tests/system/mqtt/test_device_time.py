"""`time={json:PATH}` in an MQTT rule (docs/features/readings/time.md)."""

import contextlib
import json
import time

import pytest

from support import Broker, activity, wait_until
from support.device_commands import TOPIC as COMMANDS
from support.device_commands import mirror_table as downlink_table
from support.flows import flow, warnings
from support.kafka import Connection
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, PUBREC, Client
from support.producers import deliver, produce_at, publish
from support.readers import FAST_RETENTION, count, mirror_table, readers
from support.rules import change, session
from support.secure import table
from support.true_time import DAY, HOUR, BridgeTarget, Uplink, clocked_gateway, is_marked

RULES = {"mqtt.rules": "plant/# -> readings time={json:ts}"}
# 2023-11-14 22:13:20 UTC.
OLD_MS = 1_700_000_000_000


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


def send(broker, *times):
    """The messages are in flight together, so they could share a batch."""
    publish(broker.mqtt_port, [("plant/boiler", json.dumps({"ts": value})) for value in times])


def read(broker, topic="readings"):
    with Connection(broker.bootstrap) as kafka:
        return kafka.read(topic)


def device_times(records):
    """The timestamp of each record, or None if it is that of the arrival."""
    return [
        record.timestamp if "mqtt.arrival" in dict(record.headers) else None for record in records
    ]


def hours_from_now(time_ms):
    return round((time_ms / 1000 - time.time()) / HOUR, 1)


@pytest.mark.default
def test_a_record_has_its_devices_time_or_else_that_of_its_arrival(tmp_path):
    with Broker(tmp_path, RULES) as broker:
        send(broker, 1_700_000_000, 4711, "2023-11-14 23:13:20.5+01:00", "2023-11-14T22:13:20")
        client = Client(broker.mqtt_port, "exact", clean=False)
        client.publish("plant/pump", json.dumps({"ts": OLD_MS + 900}), qos=2, packet_id=1)
        client.expect(PUBREC, 1)
        records = read(broker)
        assert device_times(records) == [OLD_MS, None, OLD_MS + 500, None, OLD_MS + 900]
        arrivals = [
            dict(record.headers).get("mqtt.arrival", record.timestamp) for record in records
        ]
        assert [hours_from_now(int(arrival)) for arrival in arrivals] == [0] * 5
        assert "2 messages had no usable time in `ts`" in json.dumps(
            flow(broker, "rule", "plant/#")
        )
        assert warnings(broker) == []
        # This device has never had a time in each message.
        send(broker, *range(100))
        assert warnings(broker) == []


def test_the_mirror_corrects_the_fallback_and_never_a_devices_time(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    cloud = BridgeTarget(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, -3 * HOUR, RULES)
    gateway.tables += cloud.table
    stack.enter_context(gateway)
    # The second is a time that the gateway's clock has shown, too.
    right_ms, same_ms = int(time.time() * 1000), clock.now_ms()
    send(gateway, right_ms, 0, same_ms, 0, right_ms)
    clock.synchronize()
    uplink.mend(gateway)
    cloud.link.mend()
    records = uplink.received(5, "readings")
    assert device_times(records) == [right_ms, None, same_ms, None, right_ms]
    assert [hours_from_now(record.timestamp) for record in records] == [0, 0, -3, 0, 0]
    assert [record.offset for record in records if "_ots" in dict(record.headers)] == [1, 3]
    assert not any(is_marked(record) for record in records)
    bridged = [dict(cloud.reader.message().properties["user_property"]) for _ in records]
    assert [hours_from_now(int(sent[b"time"])) for sent in bridged] == [0, 0, -3, 0, 0]


@pytest.mark.default
def test_mirror_and_bridge_judge_a_devices_time_by_its_corrected_arrival(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    cloud = BridgeTarget(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, -3 * HOUR, RULES)
    gateway.tables += cloud.table
    stack.enter_context(gateway)
    now = time.time()
    send(gateway, *(int(now + hours * HOUR) for hours in (-30, 0.25, 0.75, 9000)))
    copied = {"mqtt.arrival": str(clock.now_ms())}
    later_ms = int((now + 2 * HOUR) * 1000)
    idempotent = {"enable.idempotence": True}
    deliver(gateway, "readings", [b"x"], idempotent, timestamp=later_ms, headers=copied)
    clock.synchronize()
    uplink.mend(gateway)
    cloud.link.mend()

    def quarters(time_ms):
        return round((int(time_ms) / 1000 - now) / HOUR * 4) / 4

    *records, produced = uplink.received(5, "readings")
    expected = [(-30, False), (0.25, False), (0.75, True), (0, True)]
    assert [(quarters(record.timestamp), is_marked(record)) for record in records] == expected
    assert [quarters(dict(record.headers)["mqtt.arrival"]) for record in records] == [0] * 4
    assert produced.timestamp == later_ms and not is_marked(produced)
    bridged = [dict(cloud.reader.message().properties["user_property"]) for _ in records]
    assert [(quarters(sent[b"time"]), b"_clock" in sent) for sent in bridged] == expected


def test_a_time_that_the_centre_refuses_becomes_the_arrival(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    limit = ("-c", "message.timestamp.before.max.ms=3600000")
    uplink.centre.cli("topic", "create", "readings", *limit)
    gateway, clock = clocked_gateway(tmp_path, uplink, 0, RULES)
    clock.synchronize()
    stack.enter_context(gateway)
    send(gateway, OLD_MS)
    uplink.mend(gateway)
    [record] = uplink.received(1, "readings")
    assert is_marked(record) and record.timestamp == int(dict(record.headers)["mqtt.arrival"])


@pytest.mark.default
def test_a_message_expires_by_its_arrival_at_the_centre_and_behind_a_downlink(stack, tmp_path):
    centre = Broker(tmp_path / "centre", {"mqtt.rules": "plant/# -> readings"})
    stack.enter_context(centre).cli("topic", "create", "readings")
    rule = {"mqtt.publish.rules": "readings -> cmd/{key} expiry=1h topic=header"}
    down = downlink_table(centre.bootstrap, topics=[], **{"downlink.topics": ["readings"]})
    other = stack.enter_context(Broker(tmp_path / "other", rule, down))
    keys = {"name": "hq", "bootstrap": centre.bootstrap, "topics": ["readings"]}
    gateway = stack.enter_context(Broker(tmp_path / "gateway", RULES, table("mirror", keys)))
    subscribers = [session(broker, "display", "#") for broker in (centre, other)]
    sensor = Client5(gateway.mqtt_port, "sensor")
    sensor.publish("plant/boiler", json.dumps({"ts": OLD_MS}), 1, 1, message_expiry=600)
    assert [client.message()[0] for client in subscribers] == ["plant/boiler"] * 2

    # A late command has the headers of the fresh reading.
    copied = [pair for pair in read(centre)[0].headers if pair[0] != "mqtt.topic"]
    deliver(centre, "readings", [b"late"], key=b"valve", timestamp=OLD_MS, headers=copied)
    deliver(centre, "readings", [b"fresh"], key=b"valve")
    assert subscribers[1].message()[1] == b"fresh"


@pytest.mark.default
def test_a_fast_device_does_not_end_a_time_range_and_a_group_skips_nothing(tmp_path):
    with Broker(tmp_path, RULES) as broker:
        send(broker, OLD_MS, OLD_MS + 9000, "none", OLD_MS + 1)
        consume = ("consume", "readings", "-f", "%o ", "-o")
        assert broker.cli(*consume, f":@{OLD_MS + 5}").stdout == "0 3 "
        assert broker.cli(*consume, f"@{OLD_MS + 2}:@{OLD_MS + 9001}").stdout == "1 "
        assert broker.cli(*consume, f":@{OLD_MS + 5}", "-g", "daily").stdout == "0 "
        assert broker.cli(*consume, ":end", "-g", "daily").stdout == "1 2 3 "


def test_only_a_confirmed_clock_judges_the_future(stack, tmp_path):
    gateway, clock = clocked_gateway(tmp_path, Uplink(stack, tmp_path), 0, RULES)
    stack.enter_context(gateway)
    soon_ms, later_ms = (int(time.time() + ahead) * 1000 for ahead in (HOUR / 2, 400 * DAY))
    # The topic would refuse the last one, and with it the whole batch.
    send(gateway, soon_ms, later_ms, 9_999_999_999)
    assert device_times(read(gateway)) == [soon_ms, later_ms, None]
    clock.synchronize()

    def is_judged():
        send(gateway, soon_ms, later_ms)
        return device_times(read(gateway))[-2:] == [soon_ms, None]

    wait_until(is_judged, "the confirmed clock")


def test_a_time_that_the_topic_refuses_costs_no_message(tmp_path):
    with Broker(tmp_path, RULES) as broker:
        recent_ms = int(time.time() - 60) * 1000
        send(broker, OLD_MS)
        broker.cli("topic", "alter", "readings", "--set", "message.timestamp.before.max.ms=3600000")
        send(broker, OLD_MS, recent_ms)
        assert device_times(read(broker)) == [OLD_MS, None, recent_ms]


def test_a_bridge_that_subscribes_reads_the_time_and_a_will_has_none(tmp_path):
    with Broker(tmp_path / "remote") as remote:
        keys = {
            "name": "in",
            "address": f"mqtt://127.0.0.1:{remote.mqtt_port}",
            "filters": ["plant/#"],
        }
        with Broker(tmp_path / "gateway", RULES, table("mqtt.bridge", keys)) as gateway:
            gateway.cli("topic", "create", "readings")
            publish(remote.mqtt_port, [("plant/first", "{}")], retain=True)
            wait_until(lambda: read(gateway), "the subscription")
            send(remote, OLD_MS, 0, OLD_MS + 1)
            wait_until(lambda: len(read(gateway)) == 4, "the messages")
            will = ("plant/dead", json.dumps({"ts": OLD_MS}), 1, False)
            Client(gateway.mqtt_port, "mortal", will=will).close()
            wait_until(lambda: len(read(gateway)) == 5, "the will")
            assert device_times(read(gateway)) == [None, OLD_MS, None, OLD_MS + 1, None]


def test_expiry_quiet_sensors_and_lag_count_from_the_arrival(tmp_path):
    with Broker(tmp_path, RULES, mirror_table(topic="readings")) as broker:
        session(broker, "away", "plant/#").disconnect()
        sensor = Client5(broker.mqtt_port, "sensor")
        sensor.publish("plant/boiler", json.dumps({"ts": OLD_MS}), 1, 1, message_expiry=600)
        sensor.acknowledged(PUBACK, 1)
        broker.stop()
        broker.start()
        assert session(broker, "away").message(10)[0] == "plant/boiler"
        [row] = wait_until(lambda: activity.report(broker)["topics"], "the topic")
        assert row["age_ms"] < 600_000
        wait_until(lambda: readers(broker, "lag_records") == {"mirror": 1}, "the backlog")
        assert wait_until(lambda: readers(broker, "oldest_age_seconds")["mirror"], "an age") < 600


def test_the_lag_of_the_next_gateway_counts_from_the_arrival(tmp_path):
    with Broker(tmp_path / "next", {}, mirror_table(topic="readings")) as relay:
        keys = {"name": "hq", "bootstrap": relay.bootstrap, "topics": ["readings"]}
        with Broker(tmp_path / "gateway", RULES, table("mirror", keys)) as gateway:
            send(gateway, OLD_MS)
            wait_until(lambda: readers(relay, "lag_records") == {"mirror": 1}, "the backlog")
            age = wait_until(lambda: readers(relay, "oldest_age_seconds")["mirror"], "an age")
            assert age < 600


@pytest.mark.parametrize("is_from_centre", [False, True])
def test_a_command_does_not_expire_by_the_arrival_of_its_reading(tmp_path, stack, is_from_centre):
    """Kafka Streams keeps the headers of the reading."""
    centre = stack.enter_context(Broker(tmp_path / "centre"))
    centre.cli("topic", "create", COMMANDS)
    rule = {"mqtt.publish.rules": f"{COMMANDS} -> cmd/{{key}} topic=rule expiry=1h"}
    tables = downlink_table(centre.bootstrap) if is_from_centre else ""
    gateway = stack.enter_context(Broker(tmp_path / "gateway", rule, tables))
    valve = session(gateway, "valve", "cmd/valve")
    target = centre if is_from_centre else gateway
    deliver(target, COMMANDS, [b"close"], key=b"valve", headers={"mqtt.arrival": str(OLD_MS)})
    deliver(target, COMMANDS, [b"next"], key=b"valve")
    assert valve.message()[1] == b"close"


def assert_kept(broker):
    for _ in range(2):
        produce_at(broker, "control", b"old", OLD_MS)
        wait_until(lambda: count(broker, "control") == 0, "retention by the timestamp")
    assert device_times(read(broker) + read(broker, "derived")) == [OLD_MS] * 2


def test_retention_counts_from_the_arrival_in_a_derived_topic_and_after_the_rule(tmp_path):
    copy = {"name": "copy", "builtin": "redact", "on": "topic", "var.FIELDS": "secret"}
    copy |= {"input.topic": "readings", "output.topics": ["derived"]}
    with Broker(tmp_path, RULES | FAST_RETENTION, table("transform", copy)) as broker:
        broker.cli("topic", "create", "control")
        send(broker, OLD_MS)
        wait_until(lambda: broker.cli("consume", "derived", "-e", check=False).stdout, "the copy")
        assert_kept(broker)
        catalog = broker.data_dir / "sluice.catalog"
        wait_until(lambda: b"timed_topics" in catalog.read_bytes(), "the stored routes")
        change(broker, {"mqtt.rules": "plant/# -> readings"}, "restart")
        assert_kept(broker)
        broker.cli("topic", "alter", "readings", "--set", "retention.ms=1000")
        wait_until(lambda: count(broker, "readings") == 0, "retention by the arrival")
