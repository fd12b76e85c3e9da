"""Subscribers whose filters reach many partitions pay only for those that hold their messages."""

import resource

import pytest

from support import Broker, wait_until
from support.cluster_mqtt import connect, home
from support.crowds import MEMORY_BYTES, memory_used, peak_bytes
from support.kafka import Connection
from support.mqtt_client import PUBACK, Client
from support.producers import publish
from support.rules import Gateway, change, receive, session

BY_CLIENT = {"mqtt.rules": "plant/# -> dev.{client}"}
DEVICES = 20


def send(client, topic, payload):
    client.publish(topic, payload, 1, 1)
    client.expect(PUBACK, 1)


def report(broker, numbers, payload="1"):
    """Each device publishes a reading, which goes to a Kafka topic of its own."""
    for number in numbers:
        client = Client(broker.mqtt_port, f"sensor{number}")
        send(client, f"plant/d{number}/reading", payload)
        client.disconnect()


def command(broker, operator, numbers, payload):
    client = Client(broker.mqtt_port, operator)
    for number in numbers:
        client.publish(f"plant/d{number}/command", payload, 1, number + 1)
    for number in numbers:
        client.expect(PUBACK, number + 1)
    client.disconnect()


def new_payloads(client, count, seen=()):
    """The next payloads, without those that a crash may repeat."""
    payloads = []
    while len(payloads) < count:
        payload = client.message(60)[1]
        payloads += [] if payload in seen else [payload]
    return payloads


def stored_bytes(broker, key):
    with Connection(broker.bootstrap) as connection:
        records = [record for record in connection.read("__mqtt_sessions") if record.key == key]
    return len(records[-1].value)


@pytest.mark.parametrize(
    ("count", "shards", "subscribes_first"),
    [pytest.param(DEVICES, 2, True, marks=pytest.mark.default), (1000, 1, True), (1000, 2, False)],
)
def test_devices_with_a_topic_each_get_their_commands(tmp_path, count, shards, subscribes_first):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    numbers = range(count)
    with Broker(tmp_path, BY_CLIENT | {"memory": "130M", "shards": shards}) as broker:
        command(broker, "operator", numbers, "too early")
        report(broker, () if subscribes_first else numbers)
        devices = [session(broker, f"d{number}", f"plant/d{number}/command") for number in numbers]
        for device in devices[::2]:
            device.disconnect()
        report(broker, numbers)
        command(broker, "operator", numbers, "first")
        devices[::2] = [session(broker, f"d{number}") for number in numbers[::2]]
        assert all(new_payloads(device, 1) == [b"first"] for device in devices)
        for device in devices[::2]:
            device.disconnect()
        command(broker, "other", numbers, "second")
        assert peak_bytes(broker) < MEMORY_BYTES
        broker.kill()
        broker.start()
        command(broker, "third", numbers, "third")
        devices = [session(broker, f"d{number}") for number in numbers]
        for device in devices:
            assert sorted(new_payloads(device, 2, [b"first"])) == [b"second", b"third"]
        assert peak_bytes(broker) < MEMORY_BYTES
        # A cursor takes about 18 bytes.
        assert max(stored_bytes(broker, key) for key in (b"Sd0", b"Sd1")) < 300


@pytest.mark.parametrize(
    "settings",
    [
        {"mqtt.rules": "+/+/# -> t.{2}"},
        {"mqtt.rules": "plant/# -> wide", "num.partitions": 200},
    ],
)
@pytest.mark.parametrize("prefix", ["", "$share/g/"])
def test_a_wildcard_or_a_wide_topic_costs_only_partitions_with_messages(tmp_path, settings, prefix):
    topic_filter = prefix + "plant/+/alarm"
    with Broker(tmp_path, settings | {"shards": 2}) as broker:
        publish(broker.mqtt_port, [(f"plant/d{number}/alarm", b"old") for number in range(40)])
        clean = Client(broker.mqtt_port, "clean")
        assert clean.subscribe(1, ("plant/+/alarm", 1)) == [1]
        session(broker, "pager", topic_filter).disconnect()
        report(broker, range(60))
        publish(broker.mqtt_port, [("plant/d7/alarm", b"7"), ("plant/d70/alarm", b"70")])
        assert sorted(new_payloads(clean, 2)) == [b"7", b"70"]
        assert memory_used(broker, "mqtt_sources") == 0
        broker.kill()
        broker.start()
        pager = session(broker, "pager")
        assert sorted(new_payloads(pager, 2)) == [b"7", b"70"] and pager.is_quiet()
        pager.disconnect()
        assert stored_bytes(broker, b"G" + topic_filter.encode() if prefix else b"Spager") < 150


def test_a_new_session_or_filter_gets_no_older_messages(tmp_path):
    with Broker(tmp_path, BY_CLIENT) as broker:
        report(broker, range(DEVICES))
        session(broker, "d0", "plant/d0/command").disconnect()
        command(broker, "operator", [0, 1], "for the old session")
        Client(broker.mqtt_port, "d0").disconnect()
        device = session(broker, "d0", "plant/d0/command")
        command(broker, "other", [1], "before the filter")
        assert device.subscribe(2, ("plant/d1/command", 1)) == [1]
        broker.kill()
        broker.start()
        device = session(broker, "d0")
        command(broker, "other", [1], "new")
        assert new_payloads(device, 1) == [b"new"] and device.is_quiet()


@pytest.mark.parametrize("prefix", ["", "$share/g/"])
def test_a_backlog_from_before_the_topics_became_many_survives_a_crash(tmp_path, prefix):
    with Broker(tmp_path, BY_CLIENT) as broker:
        session(broker, "historian", prefix + "plant/#").disconnect()
        report(broker, range(DEVICES))
        broker.kill()
        broker.start()
        topics = {topic for topic, _ in receive(session(broker, "historian"), DEVICES)}
        assert len(topics) == DEVICES


def test_a_returning_session_drops_the_cursors_of_quiet_partitions(tmp_path):
    with Broker(tmp_path, BY_CLIENT) as broker:
        report(broker, range(DEVICES))
        historian = session(broker, "historian", "plant/#")
        report(broker, range(DEVICES), "2")
        assert new_payloads(historian, DEVICES) == [b"2"] * DEVICES
        historian.disconnect()
        wait_until(lambda: stored_bytes(broker, b"Shistorian") > 18 * DEVICES, "the cursors")
        # A new subscription stores the positions.
        session(broker, "other", "plant/none")
        session(broker, "historian").disconnect()
        wait_until(lambda: stored_bytes(broker, b"Shistorian") < 100, "a small session")
        report(broker, range(DEVICES), "3")
        broker.kill()
        broker.start()
        assert new_payloads(session(broker, "historian"), DEVICES) == [b"3"] * DEVICES


def test_messages_keep_their_order_over_a_change_of_rules(tmp_path):
    with Gateway(tmp_path, BY_CLIENT | {"shards": 2}) as broker:
        report(broker, range(DEVICES))
        online = session(broker, "online", "plant/d0/command")
        session(broker, "away", "plant/d0/command").disconnect()
        command(broker, "operator", [0], "1")
        change(broker, {"mqtt.rules": "plant/# -> new.{client}"})
        command(broker, "operator", [0], "2")
        expected = [("plant/d0/command", b"1"), ("plant/d0/command", b"2")]
        assert receive(online, 2) == expected
        broker.kill()
        broker.start()
        assert receive(session(broker, "away"), 2) == expected


def test_the_next_home_finds_the_commands(make_cluster):
    cluster = make_cluster(settings=BY_CLIENT)
    for number in range(DEVICES):
        send(connect(cluster.nodes[0], f"sensor{number}"), f"plant/d{number}/reading", "1")
    first = home(cluster)
    node = cluster.others(first)[0]
    send(connect(node, "operator"), "plant/d0/command", "too early")
    devices = [connect(node, f"d{number}", clean=False) for number in range(DEVICES)]
    for number, device in enumerate(devices):
        assert device.subscribe(1, (f"plant/d{number}/command", 1)) == [1]
    assert memory_used(first, "mqtt_sources") == 0
    for device in devices[::2]:
        device.disconnect()
    operator = connect(node, "operator")
    for number in range(DEVICES):
        send(operator, f"plant/d{number}/command", "first")
    assert all(new_payloads(device, 1) == [b"first"] for device in devices[1::2])
    first.kill()
    operator = connect(node, "other")
    for number in range(DEVICES):
        send(operator, f"plant/d{number}/command", "second")
    for number in range(DEVICES):
        device = connect(node, f"d{number}", clean=False)
        if number % 2:
            assert new_payloads(device, 1, [b"first"]) == [b"second"]
        else:
            assert sorted(new_payloads(device, 2)) == [b"first", b"second"]
