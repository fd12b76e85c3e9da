"""Nothing aborted or undecided leaves the broker as if it were committed."""

import json
import re

import pytest
from confluent_kafka import Producer

from support import Broker, wait_until
from support.kafka import batch
from support.mqtt_client import PUBACK, PUBCOMP, PUBREC
from support.mqtt_client import Client as MqttClient
from support.producers import records_of
from support.transactions import Client, Transactor, consume, mirror_table, values
from support.transforms import deploy_builtin, listed

# What `Story` leaves in its topic before and after the open transaction is committed.
STABLE, ALL_COMMITTED = ["1", "3"], ["1", "3", "4", "5"]
DEADBAND = "--var DEADBAND=0.5"


class Story:
    """A committed 1, an aborted 2, a plain 3, then a 4 in an open transaction and a plain 5."""

    def __init__(self, site, topic, version=2):
        self.producer, self.topic = Transactor(site.bootstrap, topic, version), topic
        self.producer.write(topic, ["1"], key=b"k")
        self.producer.commit()
        # Compressed, because the batch is emptied for its readers.
        aborter = Producer(
            {"bootstrap.servers": site.bootstrap, "transactional.id": f"{topic}-aborter"}
            | {"compression.type": "gzip"}
        )
        aborter.init_transactions(120)
        self.producer.wait_until_stable(topic)
        aborter.begin_transaction()
        aborter.produce(topic, b"2" + b" " * 500, b"k", 0)
        assert aborter.flush(120) == 0
        aborter.abort_transaction(120)
        self.producer.wait_until_stable(topic)
        site.produce(topic, 0, batch(records_of(["3"], b"k")))
        self.producer.write(topic, ["4"], key=b"k")
        site.produce(topic, 0, batch(records_of(["5"], b"k")))

    def commit(self):
        with self.producer:
            self.producer.commit()
            self.producer.wait_until_stable(self.topic)


def read_until(broker, topic, last):
    """Everything in a topic, whether committed or not, once `last` is there."""

    def with_last():
        found = values(broker.bootstrap, topic, committed=False)
        return last in found and found

    return wait_until(with_last, f"{last} in {topic}")


@pytest.fixture(params=["single", "cluster"])
def gateway(request, make_site, centre):
    """Mirrors `raw` to the centre, copies `commands` from there, and publishes `raw` over MQTT."""
    site = make_site(request.param)
    for node in site.nodes:
        node.settings["mqtt.publish.rules"] = "raw -> raw/{key}"
        node.settings["mqtt.rules"] = "sensors/# -> raw"
        node.tables = mirror_table(centre, "raw") + '[mirror.downlink]\ntopics = ["commands"]\n'
    site.start()
    for topic in ("raw", "out"):
        site.create_topic(topic)
    return site


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as broker:
        for topic in ("raw", "commands"):
            broker.cli("topic", "create", topic)
        yield broker


def mirror_status(site):
    return site.nodes[0].admin_json("/mirrors")["mirrors"][0]


def restart(site):
    for node in site.nodes:
        node.kill()
    site.start()


@pytest.mark.parametrize(
    "gateway", [pytest.param("single", marks=pytest.mark.default), "cluster"], indirect=True
)
@pytest.mark.promise
def test_mirror_subscriber_and_transform_get_only_committed_records(gateway, centre):
    subscriber = MqttClient(gateway.nodes[0].mqtt_port, "subscriber")
    subscriber.subscribe(1, ("raw/#", 1))
    deploy_builtin(gateway, "copy", "deadband", f"{DEADBAND} -i raw -o out")
    story = Story(gateway, "raw")
    assert read_until(centre, "raw", "3") == STABLE
    assert read_until(gateway, "out", "3") == STABLE
    assert [subscriber.message()[1].decode() for _ in STABLE] == STABLE
    subscriber.is_quiet()

    wait_until(lambda: mirror_status(gateway)["lag_records"] == 0, "no lag below the transaction")
    wait_until(lambda: listed(gateway)["copy"]["lag_records"] == 0, "the transform to catch up")
    held = f"2 records behind a transaction of producer {story.producer.producer_id} in raw-0"
    wait_until(lambda: held in gateway.nodes[0].status_text(), "the status to name the transaction")
    shown = json.loads(gateway.cli("mirror", "status", "--output", "json").stdout)
    [row] = shown["open_transactions"]
    assert (row["mirror"], row["topic"], row["partition"]) == ("hq", "raw", 0)
    assert row["first_offset"] == story.producer.end_offset("raw")
    assert row["producer_id"] == story.producer.producer_id
    assert read_until(centre, "raw", "3") == read_until(gateway, "out", "3") == STABLE

    story.commit()
    assert read_until(centre, "raw", "5") == ALL_COMMITTED
    assert read_until(gateway, "out", "5") == ALL_COMMITTED
    assert [subscriber.message()[1] for _ in "45"] == [b"4", b"5"]
    wait_until(lambda: mirror_status(gateway)["lag_records"] == 0, "no lag after the last marker")
    status = mirror_status(gateway)
    assert (status["open_transactions"], status["missing_records"], status["gaps"]) == ([], 0, 0)


def test_a_mirror_that_starts_behind_an_open_transaction(gateway, centre):
    gateway.cli("mirror", "pause", "hq")
    story = Story(gateway, "raw")
    restart(gateway)
    wait_until(lambda: gateway.cli("mirror", "resume", "hq", check=False).returncode == 0, "resume")
    assert read_until(centre, "raw", "3") == STABLE
    story.producer.abort()
    assert read_until(centre, "raw", "5") == ["1", "3", "5"]


def test_a_transform_on_a_mirror(gateway, centre):
    deploy_builtin(gateway, "thin", "deadband", f"{DEADBAND} -i raw --on mirror --mirror hq")
    story = Story(gateway, "raw")
    assert read_until(centre, "raw", "3") == STABLE
    story.commit()
    assert read_until(centre, "raw", "5") == ALL_COMMITTED


def test_retried_dead_letters(gateway, centre):
    """A program corrects dead letters and writes them back, with their headers."""
    gateway.produce("raw", 0, batch(records_of(["first"])))
    read_until(centre, "raw", "first")
    headers = [*consume(centre.bootstrap, "raw")[0].headers(), ("_error", b"too large")]
    gateway.create_topic("raw.dead-letter")
    with Transactor(gateway.bootstrap, "corrector") as producer:
        assert producer.init() == 0
        for value, end in (("aborted", producer.abort), ("kept", producer.commit), ("open", None)):
            letter = records_of([value])[0]._replace(headers=headers)
            assert producer.send("raw.dead-letter", 0, [letter]) == 0
            if end:
                end()
        gateway.cli("mirror", "retry", "hq")
        assert read_until(centre, "raw", "kept") == ["first", "kept"]
        producer.commit()
    assert read_until(centre, "raw", "open") == ["first", "kept", "open"]


@pytest.mark.parametrize("version", [1, 2])
def test_a_filter_on_ingest_remembers_only_what_is_committed(gateway, version):
    deploy_builtin(gateway, "thin", "deadband", f"{DEADBAND} -i raw --on ingest")
    one, other = (Transactor(gateway.bootstrap, name, version) for name in ("one", "other"))
    one.write("raw", ["10"])
    one.abort()
    one.write("raw", ["10"])
    one.write("raw", ["10.1"])
    one.commit()
    one.wait_until_stable("raw")
    # All of this batch is dropped, and it still opens a transaction.
    one.write("raw", ["10.2"])
    assert one.has_open_transaction("raw")
    one.write("raw", ["20"])
    other.write("raw", ["20"])
    other.commit()
    one.abort()
    one.wait_until_stable("raw")
    assert values(gateway.bootstrap, "raw") == ["10", "20"]


def test_the_downlink_finds_its_position_among_local_transactions(gateway, centre):
    centre.cli("produce", "commands", stdin="a\n")
    wait_until(lambda: gateway.partitions("commands"), "the local topic")
    read_until(gateway, "commands", "a")
    origin = dict(consume(gateway.bootstrap, "commands")[0].headers())["_o"]
    with Transactor(gateway.bootstrap, "local") as local:
        local.write("commands", ["open"])
        centre.cli("produce", "commands", stdin="b\n")
        read_until(gateway, "commands", "b")
        # A program has copied a record with its headers, which name a later offset.
        copied = records_of(["copied"])[0]
        headers = [("_o", origin.rpartition(b"/")[0] + b"/2")]
        assert local.send("commands", 0, [copied._replace(headers=headers)]) == 0
        for node in gateway.nodes:
            node.kill()
        centre.cli("produce", "commands", stdin="c\nd\n")
        gateway.start()
        read_until(gateway, "commands", "d")
        local.abort()
        local.wait_until_stable("commands")
    assert values(gateway.bootstrap, "commands") == ["a", "b", "c", "d"]


@pytest.mark.parametrize("prefix", ["", "$share/workers/"])
def test_a_session_that_returns_and_a_subscription_that_begins_later(gateway, prefix):
    port = gateway.nodes[0].mqtt_port
    away = MqttClient(port, "away", clean=False)
    away.subscribe(1, (f"{prefix}raw/#", 1))
    away.disconnect()
    story = Story(gateway, "raw")
    away, late = MqttClient(port, "away", clean=False), MqttClient(port, "late")
    late.subscribe(1, ("raw/#", 1))
    assert [away.message()[1].decode() for _ in STABLE] == STABLE
    away.is_quiet()
    story.commit()
    gateway.produce("raw", 0, batch(records_of(["6"], b"k")))
    assert [away.message()[1] for _ in "456"] == [b"4", b"5", b"6"]
    assert late.message()[1] == b"6"


def test_a_waiting_subscriber_does_not_poll(gateway):
    node = gateway.nodes[0]
    subscriber = MqttClient(node.mqtt_port, "subscriber")
    subscriber.subscribe(1, ("raw/#", 1))
    Story(gateway, "raw")
    assert [subscriber.message()[1].decode() for _ in STABLE] == STABLE
    before = node.metrics().total("sluice_mqtt_subscriber_reads_total")
    subscriber.is_quiet(2)
    assert node.metrics().total("sluice_mqtt_subscriber_reads_total") <= before + 1


def test_a_retained_message_behind_an_open_transaction(gateway):
    """With a transform on ingest, the broker reads the stored message back."""
    deploy_builtin(gateway, "thin", "deadband", f"{DEADBAND} -i raw --on ingest")
    with Transactor(gateway.bootstrap, "open") as producer:
        producer.write("raw", ["1"])
    sensor = MqttClient(gateway.nodes[0].mqtt_port, "sensor")
    sensor.publish("sensors/boiler", "20", 1, 1, retain=True)
    sensor.expect(PUBACK, 1)
    sensor.subscribe(2, ("sensors/#", 1))
    assert sensor.message()[:4] == ("sensors/boiler", b"20", 1, True)


def test_qos_2_behind_an_open_transaction_is_stored_once_over_kills(gateway):
    port, sent = gateway.nodes[0].mqtt_port, []
    with Transactor(gateway.bootstrap, "open") as producer:
        producer.write("raw", ["open"])
        for first in range(1, 100, 20):
            numbers = range(first, first + 20)
            sensor = MqttClient(port, "sensor", clean=False)
            for number in numbers:
                sensor.publish("sensors/count", str(number), 2, number)
            read_until_offset(gateway, first + 1)
            restart(gateway)
            sensor = wait_until(lambda: connect(port), "the session")
            for number in numbers:
                sensor.publish("sensors/count", str(number), 2, number, dup=True)
                sensor.expect(PUBREC, number)
                sensor.release(number)
                sensor.expect(PUBCOMP, number)
            sent += map(str, numbers)
        producer.abort()
        producer.wait_until_stable("raw")
    assert values(gateway.bootstrap, "raw") == sent


def read_until_offset(site, end):
    """Without a pause, so that the kill falls between a message and the record of its outcome."""
    with Client(site.bootstrap) as client:
        while client.end_offset("raw", isolation=0) < end:
            pass


def connect(port):
    try:
        client = MqttClient(port, "sensor", clean=False)
    except OSError, AssertionError:
        return None
    return client if client.code == 0 else None


def test_consume_and_lag_stop_at_an_open_transaction(gateway):
    story = Story(gateway, "raw")

    def printed(*flags):
        result = gateway.cli("consume", "raw", "-f", r"%v\n", *flags)
        return result.stdout.split(), result.stderr

    for flags in (["-e"], ["-o", "start:end"]):
        lines, notice = printed(*flags)
        assert lines == STABLE and "where a transaction is open" in notice
    assert printed("-e", "--isolation", "uncommitted") == (list("12345"), "")
    assert printed("-e", "-o", "2")[0] == ["3"]
    assert printed("-g", "readers", "-n", 1)[0] == ["1"]

    def lags():
        (group,) = json.loads(
            gateway.cli("group", "describe", "readers", "--output", "json").stdout
        )
        metric = gateway.coordinator("readers").metrics().total("sluice_group_lag_records")
        return group["total_lag"], metric, group["partitions"][0]["open_transaction"]

    assert lags() == (4, 4, 5)
    story.commit()
    assert lags() == (7, 7, None)
    assert printed("-g", "readers", "-e")[0] == ["3", "4", "5"]
    assert lags() == (0, 0, None)


def test_the_page_labels_aborted_and_pending_records(gateway):
    story = Story(gateway, "raw")

    def labels(node):
        page = node.admin("GET", "/ui/records?topic=raw")[1]
        rows = re.findall(r">0 / (\d+)</a>(?: <span[^>]*>(\w+))?", page)
        return {int(offset): label for offset, label in rows}

    for node in gateway.nodes:
        assert labels(node) == {0: "", 2: "aborted", 4: "", 5: "pending", 6: ""}
        assert ">aborted<" in node.admin("GET", "/ui/record?topic=raw&partition=0&offset=2")[1]
    story.commit()
    assert labels(gateway.nodes[0]) == {0: "", 2: "aborted", 4: "", 5: "", 6: ""}
