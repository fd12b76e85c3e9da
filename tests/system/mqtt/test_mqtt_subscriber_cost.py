"""A subscriber costs what it subscribes to: in partitions, in writes, and in time after a start."""

import re
import time
from pathlib import Path

import pytest

from support import Broker, wait_until
from support.kafka import Connection
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, Client, publish_packet
from support.producers import publish
from support.rules import Gateway, change, receive, session

DEVICES = 12


def partition_bytes(broker):
    """The most memory that subscribers have had for partitions beyond their own four."""
    pattern = r'high_water_bytes\{.*budget="mqtt_sources"\} (\d+)'
    return sum(map(int, re.findall(pattern, broker.metrics().text)))


def session_records(broker):
    with Connection(broker.bootstrap) as connection:
        return list(connection.read("__mqtt_sessions"))


@pytest.mark.parametrize("rule", ["plant/+/# -> plant.{1}", "plant/# -> {topic}"])
def test_a_device_reads_only_its_own_topic_also_over_a_change_of_rules(tmp_path, rule):
    commands = [(f"plant/device_{number}/command", b"open") for number in range(DEVICES)]
    with Gateway(tmp_path, {"mqtt.rules": rule}) as broker:
        devices = [session(broker, topic, topic) for topic, _ in commands]
        for device in devices[::2]:
            device.disconnect()
        publish(broker.mqtt_port, commands)
        change(broker, {"mqtt.rules": "plant/+/# -> new.{1}"})
        publish(broker.mqtt_port, [(topic, b"close") for topic, _ in commands])
        devices[::2] = [session(broker, topic) for topic, _ in commands[::2]]
        for device, (topic, _) in zip(devices, commands, strict=True):
            assert receive(device, 2) == [(topic, b"open"), (topic, b"close")]
        assert partition_bytes(broker) == 0
        historian = session(broker, "historian", "plant/#")
        publish(broker.mqtt_port, commands)
        assert len(receive(historian, DEVICES)) == DEVICES
        assert partition_bytes(broker) > 0


@pytest.mark.parametrize("retain", [False, True])
def test_a_session_with_many_filters_is_not_rewritten_for_each_step(tmp_path, retain):
    topics = [f"zigbee2mqtt/0x{number:016x}/state" for number in range(300)]

    def subscribe_one_by_one():
        client = Client(broker.mqtt_port, "flow", clean=False)
        for topic in topics:
            assert client.subscribe(1, (topic, 1)) == [1]
            assert not retain or client.message()[0] == topic
        return client

    def whole_count():
        return sum(len(record.value) > 3000 for record in session_records(broker))

    with Broker(tmp_path) as broker:
        publish(broker.mqtt_port, [(topic, b"0") for topic in topics], retain=retain)
        for is_reconnect in (False, True):
            before, started = whole_count() if is_reconnect else 0, time.monotonic()
            client = subscribe_one_by_one()
            # Once for 32 new filters, and at most once a second.
            assert whole_count() - before <= 10 + time.monotonic() - started
        time.sleep(3)
        before = len(session_records(broker))
        publish(broker.mqtt_port, [(topics[0], b"acknowledged")])
        assert client.message()[1] == b"acknowledged"
        time.sleep(3)
        assert {record.key for record in session_records(broker)[before:]} == {b"Wflow"}
        assert client.subscribe(2, ("last", 1)) == [1]
        broker.kill()
        broker.start()
        publish(broker.mqtt_port, [("last", b"new")])
        assert session(broker, "flow").message()[:2] == ("last", b"new")


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_a_device_that_slept_through_a_restart_needs_no_scan_for_its_command(tmp_path, how):
    def reads():
        return broker.metrics().total("sluice_mqtt_subscriber_reads_total")

    with Broker(tmp_path) as broker:
        session(broker, "valve", "cmd/valve").disconnect()
        sensors = Client(broker.mqtt_port)
        for _ in range(60):
            sensors.send(publish_packet("plant/press", bytes(200)) * 1000)
            sensors.publish("plant/press", "x", 1, 1)
            sensors.expect(PUBACK, 1)
        saved_count = len(session_records(broker))
        publish(broker.mqtt_port, [("cmd/valve", b"open")])
        if how == "kill":
            wait_until(lambda: len(session_records(broker)) > saved_count, "the cursor's save", 90)
        getattr(broker, how)()
        broker.start()
        assert session(broker, "valve").message()[1] == b"open"
        # A scan takes 60.
        assert reads() < 25


def cpu_seconds_for_tags(directory, count, per_packet, options):
    """A client subscribes to tags that have retained values, and unsubscribes from both ends."""
    tags = [f"plant/line-{number % 10}/tag-{number}" for number in range(count)]
    packets = [tags[first : first + per_packet] for first in range(0, count, per_packet)]
    directory.mkdir()
    with Broker(directory) as broker:
        tasks = Path(f"/proc/{broker.process.pid}/task")

        def cpu_seconds():
            return sum(int(it.read_text().split()[0]) for it in tasks.glob("*/schedstat")) / 1e9

        sensor = Client(broker.mqtt_port)
        for first in range(0, count, 50):
            for number, tag in enumerate(tags[first : first + 50], 1):
                sensor.publish(tag, "1", 1, number, retain=True)
            for number in range(1, 51):
                sensor.expect(PUBACK, number)
        historian = Client5(broker.mqtt_port, "historian", **options)
        before = cpu_seconds()
        for filters in packets:
            assert historian.subscribe(1, *((tag, 0) for tag in filters)) == [0] * per_packet
            assert [historian.message().topic for _ in filters] == filters
        half = len(packets) // 2
        for filters in packets[:half] + packets[half:][::-1]:
            assert historian.unsubscribe(1, *filters) == [0] * per_packet
        return cpu_seconds() - before


@pytest.mark.timed
@pytest.mark.parametrize(
    ("per_packet", "options"), [(1, {}), (1000, {}), (100, {"clean": False, "session_expiry": 60})]
)
def test_the_cost_of_a_clients_subscriptions_is_linear(tmp_path, per_packet, options):
    few = cpu_seconds_for_tags(tmp_path / "few", 1000, per_packet, options)
    many = cpu_seconds_for_tags(tmp_path / "many", 10_000, per_packet, options)
    print(f"{few:.3f} s of CPU for 1,000 subscriptions, and {many:.3f} s for 10,000")
    assert many < 20 * few
