"""With `retain=true`, devices get the last value of each key, and never a replay."""

import random
import shutil

import pytest
from confluent_kafka import Producer

from support import Broker, cluster_mqtt, wait_until
from support.cluster import Cluster
from support.desired_state import (
    COMPACT,
    SETTINGS,
    TOPIC,
    downlink,
    shuffled_table,
    write,
    write_table,
)
from support.device_commands import back_up, held_count, restore
from support.kafka import Connection
from support.producers import deliver, publish
from support.rules import Gateway, change, findings, receive, session

LAG_MS = "7654321"


def subscriber(broker, topic_filter="set/#"):
    client = cluster_mqtt.connect(broker)
    assert client.subscribe(1, (topic_filter, 1)) == [1]
    return client


def values_of(client):
    """What arrives before a marker, which follows all retained messages."""
    client.publish("set/the/end", b"end")
    messages = []
    while (message := client.message(30))[1] != b"end":
        messages.append((message[0], message[1].decode()))
    return messages


def wait_for_value(gateway, value):
    wait_until(
        lambda: ("set/boiler", value) in values_of(subscriber(gateway)), f"the value {value}"
    )


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path, SETTINGS | {"shards": 2, "memory": "260M"}) as started:
        started.cli("topic", "create", TOPIC, "--partitions", 2, *COMPACT)
        yield started


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as started:
        started.cli("topic", "create", TOPIC, *COMPACT, "-c", f"min.compaction.lag.ms={LAG_MS}")
        write(started, "boiler", "60", "45")
        yield started


@pytest.fixture
def gateway(tmp_path, centre):
    with Broker(tmp_path / "gateway", SETTINGS, downlink(centre)) as started:
        wait_for_value(started, "45")
        yield started


@pytest.mark.default
def test_new_and_sleeping_devices_get_the_last_values_also_after_a_crash(broker):
    session(broker, "sleeper", "set/boiler").disconnect()
    write(broker, "boiler", "60", "50")
    write(broker, "boiler", "45", partition=1)
    write(broker, "pump", "on", None)
    headers = {"mqtt.topic": b"elsewhere", "mqtt.expiry": b"1"}
    deliver(broker, TOPIC, [b"open"], key=b"valve", headers=headers, timestamp=1000)
    expected = [("set/boiler", "45"), ("set/valve", "open")]
    assert values_of(subscriber(broker)) == expected
    broker.kill()
    broker.start()
    assert values_of(subscriber(broker)) == expected
    assert receive(session(broker, "sleeper"), 1) == [("set/boiler", b"45")]
    device = subscriber(broker, "set/valve")
    assert device.message()[:4] == ("set/valve", b"open", 1, True)
    deliver(broker, TOPIC, [None], key=b"valve")
    assert device.message()[:4] == ("set/valve", b"", 1, False)


@pytest.mark.default
def test_clients_keep_their_retained_messages_except_on_the_topics_of_the_rule(broker):
    names = [f"set/{number:03}" for number in range(150)]
    others = [f"{name}/state" for name in names]
    publish(broker.mqtt_port, [(it, b"client") for it in [*others, "set/007", "set/x"]], True)
    for name in names:
        write(broker, name.removeprefix("set/"), "rule")
    expected = [(name, "rule") for name in names] + [(name, "client") for name in others]
    assert values_of(subscriber(broker)) == sorted(expected)
    assert "ignoring a client's retained message" in broker.log()


def test_a_large_value_and_a_recreated_topic(broker):
    write(broker, "boiler", "x" * 500_000)
    assert values_of(subscriber(broker)) == [("set/boiler", "x" * 500_000)]
    broker.cli("topic", "delete", TOPIC)
    broker.cli("topic", "create", TOPIC, *COMPACT)
    write(broker, "pump", "on")
    assert values_of(subscriber(broker)) == [("set/pump", "on")]


@pytest.mark.default
def test_what_retains_nothing_draws_a_message(tmp_path):
    rules = SETTINGS["mqtt.publish.rules"] + "; commands -> cmd/{key}"
    with Broker(tmp_path, {"mqtt.publish.rules": rules}) as broker:
        broker.cli("topic", "create", TOPIC)
        wait_until(lambda: findings(broker, f"table {TOPIC}"), "the warning")
        broker.cli("topic", "alter", TOPIC, *COMPACT)
        wait_until(lambda: not findings(broker, f"table {TOPIC}"), "the end of the warning")
        deliver(broker, "commands", [b"on"], key=b"pump", headers={"mqtt.retain": b"true"})
        broker.cli("mqtt", "topics")
        wait_until(lambda: "retains nothing" in broker.log(), "the message about the header")


@pytest.mark.default
def test_a_restart_serves_without_the_uplink_and_a_restore_waits_for_it(centre, gateway):
    gateway.stop()
    backup = back_up(gateway)
    gateway.start()
    write(centre, "boiler", "50", "55")
    wait_for_value(gateway, "55")
    centre.stop()
    gateway.kill()
    gateway.start()
    assert values_of(subscriber(gateway)) == [("set/boiler", "55")]

    gateway.stop()
    restore(gateway, backup)
    gateway.start()
    device = subscriber(gateway)
    assert values_of(device) == []
    assert "caught up" in findings(gateway, f"table {TOPIC}")[0]
    centre.start()
    assert receive(device, 1) == [("set/boiler", b"55")]
    assert device.is_quiet(2) and held_count(gateway) == 0


def test_a_withheld_value_arrives_although_the_centre_has_no_newer_one(centre, gateway):
    session(gateway, "sleeper", "set/pump").disconnect()
    write(centre, "pump", "on")
    wait_until(lambda: len(values_of(subscriber(gateway))) == 2, "the second value")
    gateway.stop()
    centre.stop()
    restore(gateway, back_up(gateway))
    gateway.start()
    device = subscriber(gateway, "set/boiler")
    sleeper = session(gateway, "sleeper")
    assert sleeper.subscribe(1, ("set/the/end", 1)) == [1] and values_of(sleeper) == []
    centre.start()
    assert receive(device, 1) == [("set/boiler", b"45")]
    assert receive(sleeper, 1) == [("set/pump", b"on")]


def test_a_new_card_skips_a_long_history(centre, gateway):
    gateway.stop()
    for _ in range(30):
        write(centre, "boiler", *["old" * 300] * 200)
    write(centre, "boiler", "55")
    centre.stop()
    shutil.rmtree(gateway.data_dir)
    gateway.start()
    device = subscriber(gateway)
    centre.start()
    assert receive(device, 1) == [("set/boiler", b"55")]
    assert device.is_quiet(2) and held_count(gateway) == 0


def test_a_new_home_serves_the_values_without_the_uplink(tmp_path, centre):
    cluster = Cluster(tmp_path, 3, SETTINGS)
    for node in cluster.nodes:
        node.tables = downlink(centre)
    with cluster:
        wait_for_value(cluster.nodes[0], "45")
        cluster.wait_until_in_sync(TOPIC)
        centre.stop()
        home = cluster_mqtt.home(cluster)
        home.kill()
        assert receive(subscriber(cluster.others(home)[0]), 1) == [("set/boiler", b"45")]


@pytest.mark.default
def test_the_remedy_for_an_expiring_copy_brings_the_entries_back(tmp_path, centre):
    def values():
        return gateway.cli("consume", TOPIC, "-e", "-f", "%s ", check=False).stdout.split()

    with Broker(tmp_path / "gateway", {}, downlink(centre)) as gateway:
        wait_until(lambda: values() == ["60", "45"], "the copy")
        assert not findings(gateway, f"table {TOPIC}")
        gateway.cli("topic", "alter", TOPIC, "-c", "cleanup.policy=delete")
        wait_until(lambda: findings(gateway, f"table {TOPIC}"), "the warning")
        gateway.stop()
        gateway.start()
        gateway.cli("topic", "delete", TOPIC)
        wait_until(lambda: values() == ["60", "45"], "the second copy")
        assert LAG_MS in gateway.cli("topic", "describe", TOPIC).stdout
        assert not findings(gateway, f"table {TOPIC}")


@pytest.mark.default
def test_a_copy_is_created_again_while_another_topic_waits_for_records(tmp_path, centre):
    centre.cli("topic", "create", "other")
    tables = downlink(centre).replace(f'"{TOPIC}"', f'"other", "{TOPIC}"')
    with Broker(tmp_path / "gateway", SETTINGS, tables) as gateway:
        wait_for_value(gateway, "45")
        assert "other" in gateway.cli("topic", "list").stdout
        gateway.cli("topic", "delete", TOPIC)
        write(centre, "boiler", "50")
        wait_for_value(gateway, "50")


def test_a_new_centre_replays_nothing(tmp_path, gateway):
    with Broker(tmp_path / "new") as new_centre:
        new_centre.cli("topic", "create", TOPIC, *COMPACT)
        for _ in range(30):
            write(new_centre, "boiler", *["old" * 300] * 200)
        write(new_centre, "boiler", "55")
        new_centre.stop()
        gateway.stop()
        gateway.tables = downlink(new_centre)
        gateway.start()
        device = subscriber(gateway)
        assert values_of(device) == [("set/boiler", "45")]
        new_centre.start()
        assert receive(device, 1) == [("set/boiler", b"55")]


def test_a_restored_centre_is_reported(centre, gateway):
    centre.stop()
    backup = back_up(centre)
    centre.start()
    write(centre, "boiler", "90")
    wait_for_value(gateway, "90")
    centre.stop()
    restore(centre, backup)
    centre.start()
    wait_until(lambda: findings(gateway, f"table {TOPIC}"), "the warning", 30)
    gateway.cli("topic", "delete", TOPIC)
    wait_for_value(gateway, "45")
    assert not findings(gateway, f"table {TOPIC}")


def test_held_commands_need_no_decision_once_they_are_desired_values(tmp_path, centre):
    rules = {"mqtt.publish.rules": f"{TOPIC} -> set/{{key}}"}
    with Broker(tmp_path / "gateway", rules, downlink(centre)) as gateway:
        wait_until(lambda: held_count(gateway) == 2, "the held commands")
        change(gateway, SETTINGS, "restart")
        wait_for_value(gateway, "45")
        assert held_count(gateway) == 0


def test_a_removed_rule_replays_nothing(broker):
    session(broker, "sleeper", "set/#").disconnect()
    write(broker, "boiler", "60", "45")
    change(broker, {"mqtt.publish.rules": "other -> x"}, "restart")
    assert values_of(session(broker, "sleeper")) == []


def test_a_tombstone_outlasts_compaction_if_its_value_may_be_in_another_partition(tmp_path):
    def tombstone_count(topic, partition):
        with Connection(broker.bootstrap) as connection:
            return sum(record.value is None for record in connection.read(topic, partition))

    def has_compacted_control():
        write(broker, "pump", "on", partition=1)
        deliver(broker, "control", [b"on"], key=b"pump")
        return tombstone_count("control", 0) == 0

    rules = SETTINGS["mqtt.publish.rules"] + "; control -> other/{key} retain=true"
    configs = ["delete.retention.ms=1", "segment.ms=500", "min.cleanable.dirty.ratio=0.01"]
    flags = [*COMPACT, *(word for config in configs for word in ("-c", config))]
    with Broker(tmp_path, {"mqtt.publish.rules": rules}) as broker:
        for topic in (TOPIC, "control"):
            broker.cli("topic", "create", topic, *flags)
        write(broker, "fan", "full")
        broker.cli("topic", "alter", TOPIC, "--partitions", 2)
        write(broker, "fan", None, partition=1)
        deliver(broker, "control", [b"full", None], key=b"fan")
        wait_until(has_compacted_control, "the end of a tombstone in a single partition")
        broker.stop()
        broker.start()
        assert values_of(subscriber(broker)) == [("set/pump", "on")]


def test_a_new_card_waits_for_the_partition_with_the_tombstone(tmp_path, centre):
    centre.cli("topic", "alter", TOPIC, "--partitions", 2)
    # The first fetches of this partition bring nothing that the gateway stores.
    settings = {"transactional.id": "aborter", "log_level": 0}
    producer = Producer({"bootstrap.servers": centre.bootstrap} | settings)
    producer.init_transactions()
    producer.begin_transaction()
    for _ in range(200):
        producer.produce(TOPIC, bytes(100_000), b"aborted", partition=1)
    producer.flush()
    producer.abort_transaction()
    write(centre, "boiler", None, partition=1)
    write(centre, "pump", "on", partition=1)
    centre.stop()
    with Broker(tmp_path / "gateway", SETTINGS, downlink(centre)) as gateway:
        device = subscriber(gateway)
        centre.start()
        while (message := device.message(60))[0] != "set/pump":
            assert message[:2] == ("set/boiler", b"")


@pytest.mark.default
def test_a_partition_that_the_centre_lacks_withholds_nothing(tmp_path, centre):
    with Broker(tmp_path / "gateway", SETTINGS) as gateway:
        gateway.cli("topic", "create", TOPIC, "--partitions", 3, *COMPACT)
        write(gateway, "pump", "on", partition=2)
        gateway.stop()
        gateway.tables = downlink(centre)
        gateway.start()
        wait_for_value(gateway, "45")
        assert not findings(gateway, f"table {TOPIC}")


@pytest.mark.parametrize(
    ("count", "value_bytes", "batch_count", "codec"),
    [
        pytest.param(600, 30_000, 20, 0, marks=pytest.mark.default),
        (50_000, 100, 5000, 1),
        (200, 100_000, 5, 0),
    ],
)
def test_a_shuffled_table_that_exceeds_the_cache_arrives_whole(
    broker, count, value_bytes, batch_count, codec
):
    table = shuffled_table(count, value_bytes, random.Random(1))
    write_table(broker, table, batch_count, 2, codec)
    expected = sorted((f"set/{key}", value) for key, value in table.items())
    assert receive(subscriber(broker), count) == expected
    for topic, value in expected[:: count // 10]:
        assert receive(subscriber(broker, topic), 1) == [(topic, value)]


TYPO = {"mqtt.publish.rules": f"{TOPIC} -> st/{{key}} retain=true"}


@pytest.mark.parametrize(
    ("wrong", "how"),
    [
        pytest.param(TYPO, "reload", marks=pytest.mark.default),
        pytest.param({"mqtt.publish.rules": "off"}, "restart", marks=pytest.mark.default),
        (TYPO, "restart"),
        ({"mqtt.publish.rules": "off"}, "reload"),
    ],
)
def test_devices_get_what_they_missed_while_their_rule_was_wrong(tmp_path, wrong, how):
    with Gateway(tmp_path, SETTINGS | {"shards": 2, "memory": "260M"}) as broker:
        broker.cli("topic", "create", TOPIC, *COMPACT)
        write(broker, "pump", "on")
        publish(broker.mqtt_port, [("set/own/value", "1")], retain=True)
        change(broker, wrong)
        awake = session(broker, "awake", "set/+")
        sleeper = session(broker, "sleeper", "set/#")
        assert receive(sleeper, 1) == [("set/own/value", b"1")]
        sleeper.disconnect()
        write(broker, "boiler", "60", "65")
        write(broker, "pump", None)
        change(broker, SETTINGS, how)
        if how == "restart":
            awake = session(broker, "awake")
        missed = [("set/boiler", b"65"), ("set/pump", b"")]
        sleeper = session(broker, "sleeper")
        assert receive(awake, 2) == receive(sleeper, 2) == missed

        # Neither another rule nor a reconnect repeats them.
        write(broker, "boiler", "70")
        assert receive(awake, 1) == receive(sleeper, 1) == [("set/boiler", b"70")]
        sleeper.disconnect()
        change(broker, {"mqtt.rules": "other/# -> other"})
        sleeper = session(broker, "sleeper")
        write(broker, "boiler", "75")
        assert receive(awake, 1) == receive(sleeper, 1) == [("set/boiler", b"75")]


@pytest.mark.default
def test_a_missed_clearing_is_sent_until_it_is_acknowledged(tmp_path):
    with Gateway(tmp_path, TYPO) as broker:
        broker.cli("topic", "create", TOPIC, *COMPACT)
        pump = session(broker, "pump", "set/pump")
        write(broker, "pump", "on", None)
        change(broker, SETTINGS)
        assert pump.message(acknowledge=False)[:2] == ("set/pump", b"")
        broker.stop()
        broker.start()
        assert receive(session(broker, "pump"), 1) == [("set/pump", b"")]


def test_values_from_before_the_first_rule_reach_a_stored_session(tmp_path):
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", TOPIC, *COMPACT)
        session(broker, "boiler", "set/boiler").disconnect()
        write(broker, "boiler", "65")
        change(broker, SETTINGS, "restart")
        assert receive(session(broker, "boiler"), 1) == [("set/boiler", b"65")]


def test_a_tombstone_outlasts_compaction_while_its_rule_is_wrong(tmp_path):
    def has_compacted_control():
        write(broker, "fan", "on")
        deliver(broker, "control", [b"on"], key=b"fan")
        with Connection(broker.bootstrap) as connection:
            counts = [len(connection.read(topic)) for topic in (TOPIC, "control")]
            values = [record.value for record in connection.read("control")]
        return None not in values and counts[0] <= counts[1] + 1

    configs = ["delete.retention.ms=1", "segment.ms=500", "min.cleanable.dirty.ratio=0.01"]
    flags = [*COMPACT, *(word for config in configs for word in ("-c", config))]
    with Gateway(tmp_path, SETTINGS) as broker:
        for topic in (TOPIC, "control"):
            broker.cli("topic", "create", topic, *flags)
        pump = session(broker, "pump", "set/pump")
        write(broker, "pump", "on")
        assert receive(pump, 1) == [("set/pump", b"on")]
        change(broker, TYPO)
        write(broker, "pump", None)
        deliver(broker, "control", [b"on", None], key=b"pump")
        wait_until(has_compacted_control, "the end of the other topic's tombstone")
        change(broker, SETTINGS)
        assert receive(pump, 1) == [("set/pump", b"")]
