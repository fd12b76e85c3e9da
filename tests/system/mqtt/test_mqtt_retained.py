"""Retained messages: their order across connections, their number, and their size."""

import pathlib

import pytest

from support import Broker, wait_until
from support.mqtt5_client import Client5
from support.mqtt_client import PINGRESP, PUBACK, PUBREC, Client, publish_packet
from support.mqtt_publishers import retain_all
from support.pool import leave_free

MEMORY_BYTES = 130_000_000
LARGEST = 4 * 1024 * 1024 - 100


def retained_count(broker):
    return broker.admin_json("/mqtt")["retained_messages"]


def limit_count(broker, name):
    return broker.metrics().total("sluice_limit_reached_total", limit=name)


def retained_value(broker, topic):
    reader = Client(broker.mqtt_port, timeout=60)
    reader.subscribe(1, (topic, 0))
    _, payload, _, is_retained, _ = reader.message(60)
    reader.disconnect()
    assert is_retained
    return payload


def peak_bytes(broker):
    status = pathlib.Path(f"/proc/{broker.process.pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


@pytest.mark.parametrize("shards", [1, pytest.param(2, marks=pytest.mark.default)])
def test_the_retained_value_is_the_last_one_that_was_delivered(tmp_path, shards):
    with Broker(tmp_path, {"shards": shards}) as broker:
        watcher = Client(broker.mqtt_port, "watcher", timeout=60)
        watcher.subscribe(1, ("+/status", 0))
        expected = {}
        for number in range(8):
            topic = f"{number}/status"
            device = Client(broker.mqtt_port, "device", will=(topic, "offline", 1, True))
            other = Client(broker.mqtt_port, "other")
            burst = [publish_packet(f"{number}/{n}", "x", retain=True) for n in range(20)]
            device.send(b"".join(burst) + publish_packet(topic, "online", retain=True))
            if number % 2:
                other.publish(topic, "other", retain=True)
            device.close()
            seen = [watcher.message(60)[1] for _ in range(2 + number % 2)]
            assert seen.index(b"online") < seen.index(b"offline")
            expected[topic] = seen[-1]
            assert retained_value(broker, topic) == seen[-1]
            other.disconnect()
        wait_until(lambda: retained_count(broker) == 8 * 21, "all to be retained")
        # Subscribers see values before their commit. This acknowledgement follows all commits.
        assert retain_all(Client5(broker.mqtt_port, "last"), [("last", "x")]) == [0]
        broker.kill()
        broker.start()
        assert {topic: retained_value(broker, topic) for topic in expected} == expected


@pytest.mark.default
def test_beyond_the_limit_a_new_topic_is_refused_and_none_is_dropped(tmp_path):
    with Broker(tmp_path, {"memory": "51M"}) as broker:
        # An eighth of the pool, 5 MB, stays free.
        leave_free(broker, 12_000_000)
        client = Client5(broker.mqtt_port, "fleet", timeout=60)
        topics = [f"site/{number:05}/".ljust(500, "x") for number in range(13_000)]
        reasons = retain_all(client, [(topic, "1") for topic in topics])
        accepted = reasons.count(0)
        assert 10_000 < accepted < len(topics)
        assert reasons == [0] * accepted + [0x97] * (len(topics) - accepted)
        assert retained_count(broker) == accepted
        assert limit_count(broker, "mqtt_retained") == len(topics) - accepted
        assert broker.log().count("clear unused retained messages, or raise memory") == 1

        old = Client(broker.mqtt_port, "old")
        old.publish(topics[-1], "1", 1, 1, retain=True)
        old.expect(PUBACK, 1)
        assert retained_count(broker) == accepted
        changes = [(topics[0], "y" * 100_000), (topics[1], ""), (topics[-1], "new")]
        assert [retain_all(client, [change]) for change in changes] == [[0]] * 3
        broker.kill()
        broker.start()
        assert retained_count(broker) == accepted
        assert retained_value(broker, topics[0]) == b"y" * 100_000
        assert retained_value(broker, topics[-1]) == b"new"


def test_a_hundred_thousand_are_retained_in_130_megabytes(tmp_path):
    messages = [(f"site/{n:06}/".ljust(100, "x"), f"{n}".ljust(200, "y")) for n in range(100_000)]
    with Broker(tmp_path) as broker:
        assert set(retain_all(Client5(broker.mqtt_port, "fleet", timeout=60), messages)) == {0}
        peak = peak_bytes(broker)
        broker.kill()
        broker.start()
        reader = Client(broker.mqtt_port, "reader", timeout=60, keep_alive=0)
        reader.subscribe(1, ("site/#", 0))
        for topic, payload in messages:
            assert reader.message(60)[:2] == (topic, payload.encode())
        peak = max(peak, peak_bytes(broker))
        print(f"peak: {peak} bytes")
        assert peak <= MEMORY_BYTES


def large(number):
    return bytes(range(number, number + 100)) * (LARGEST // 100)


@pytest.mark.default
def test_the_largest_packet_is_retained_in_a_topic_that_existed_before(tmp_path):
    with Broker(tmp_path, {"mqtt.rules": "small -> small"}) as broker:
        broker.cli("topic", "create", "mqtt")
        broker.cli("topic", "create", "small", "--config", "max.message.bytes=500000")
        client = Client5(broker.mqtt_port, "zigbee", timeout=60)
        assert retain_all(client, [("devices", large(0)), ("small", large(1))]) == [0, 0x97]
        assert retained_value(broker, "devices") == large(0)
        assert retain_all(client, [("devices", large(1) + bytes(100))]) == [0x97]
        assert limit_count(broker, "mqtt_packet_size") == 1
        assert "raise mqtt.packet.max.bytes" in broker.log()


@pytest.mark.parametrize("shards", [1, 2])
def test_large_messages_and_stalled_subscribers_stay_inside_the_memory_limit(tmp_path, shards):
    count = 40
    with Broker(tmp_path, {"shards": shards}) as broker:
        port = broker.mqtt_port
        stalled = [Client(port, f"stalled-{number}", keep_alive=0) for number in range(count)]
        for number, client in enumerate(stalled):
            client.subscribe(1, (f"large/{number}", 1))
        publishers = [Client(port, f"publisher-{number}", timeout=120) for number in range(count)]
        for packet_id in (1, 2):
            for number, client in enumerate(publishers):
                client.publish(f"large/{number}", large(number), 1, packet_id, retain=True)
            for client in publishers:
                client.expect(PUBACK, packet_id)
        # The stalled ones keep nobody waiting, and lose nothing.
        assert retained_value(broker, "large/7") == large(7)
        for number, client in enumerate(stalled):
            client.ping()
            packets = [client.receive(120) for _ in range(3)]
            bodies = [body for kind, _, body in packets if kind != PINGRESP]
            assert [body.endswith(large(number)) for body in bodies] == [True, True]
        print(f"peak: {peak_bytes(broker)} bytes")
        assert peak_bytes(broker) <= MEMORY_BYTES


@pytest.mark.default
def test_a_qos_2_publish_is_retained_after_a_crash_between_its_two_commits(tmp_path):
    with Broker(tmp_path) as broker:
        device = Client(broker.mqtt_port, "device", clean=False)
        device.publish("state", "new value", 2, 1, retain=True)
        device.expect(PUBREC, 1)
        broker.stop()
        # A corrupt record is skipped. That leaves the state after such a crash: the intent and the
        # message, but no retained value.
        (segment,) = broker.data_dir.glob("**/__mqtt_retained*/*.log")
        segment.write_bytes(segment.read_bytes().replace(b"new value", b"bad value"))
        broker.start()
        assert retained_count(broker) == 0
        assert Client(broker.mqtt_port, "device", clean=False).session_present
        assert retained_value(broker, "state") == b"new value"


def test_messages_that_are_not_cached_are_found_after_compaction(tmp_path):
    values = {"large": large(0), "medium": b"y" * 2_000}
    with Broker(tmp_path, {"shards": 2, "log.retention.check.interval.ms": 500}) as broker:
        client = Client5(broker.mqtt_port, "device", timeout=60)
        updates = [("changing", large(number)) for number in range(1, 9)]
        assert set(retain_all(client, [*values.items(), *updates])) == {0}
        values["changing"] = large(8)

        def is_compacted():
            segments = list(broker.data_dir.glob("logs/__mqtt_retained*/*.log"))
            try:
                stored = [segment.read_bytes() for segment in segments]
            except FileNotFoundError:
                return False
            return len(stored) > 1 and not any(large(1)[:1000] in data for data in stored)

        wait_until(is_compacted, "the first update to be compacted away", 120)
        for _ in range(2):
            assert {topic: retained_value(broker, topic) for topic in values} == values
            broker.kill()
            broker.start()
