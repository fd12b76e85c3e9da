"""The fixed limits of MQTT are above what common clients send."""

import struct
import time

import pytest

from support import Broker, wait_until
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, PUBCOMP, PUBREC, PUBREL, Client, packet, publish_packet
from support.producers import publish
from support.rules import findings
from support.transforms import read, texts


def readings(count):
    return [("plant/press", b"%d" % number) for number in range(count)]


@pytest.mark.parametrize(
    "topic_filter", [pytest.param("plant/#", marks=pytest.mark.default), "$share/g/plant/#"]
)
def test_a_collector_gets_a_whole_batch_before_it_acknowledges(tmp_path, topic_filter):
    with Broker(tmp_path, {"mqtt.send.window": 1000}) as broker:
        collector = Client(broker.mqtt_port, "telegraf", clean=False)
        collector.subscribe(1, (topic_filter, 1))
        publish(broker.mqtt_port, readings(1000))
        batch = [collector.message(20, acknowledge=False) for _ in range(1000)]
        assert [message[:2] for message in batch] == readings(1000)
        collector.disconnect()
        collector = Client(broker.mqtt_port, "telegraf", clean=False)
        repeated = [collector.message(20) for _ in range(1000)]
        assert [message[:2] for message in repeated] == readings(1000)
        assert topic_filter.startswith("$share") or repeated == batch


def connect_collector(broker):
    """With MQTT 3, a subscriber would get only 18 incomplete deliveries."""
    options = {"clean": False, "session_expiry": 3600, "receive_maximum": 1000}
    return Client5(broker.mqtt_port, "collector", **options)


def test_a_burst_with_qos_2_arrives_once_at_a_late_collector_over_a_crash(tmp_path):
    numbers = range(1, 501)
    with Broker(tmp_path) as broker:
        collector = connect_collector(broker)
        collector.subscribe(1, ("plant/#", 2), *((f"other/{number}", 2) for number in range(100)))
        sensor = Client5(broker.mqtt_port, "node-red")
        for number in numbers:
            sensor.publish("plant/press", str(number), 2, number)
        assert not any(sensor.acknowledged(PUBREC, number) for number in numbers)
        batch = [collector.message(20, acknowledge=False) for _ in numbers]
        assert [int(message.payload) for message in batch] == list(numbers)
        for message in batch[:200]:
            collector.send(packet(PUBREC << 4, struct.pack(">H", message.packet_id)))
            assert collector.acknowledged(PUBREL, message.packet_id) == 0
        broker.kill()
        broker.start()
        collector = connect_collector(broker)
        for message in batch[:200]:
            assert collector.acknowledged(PUBREL, message.packet_id) == 0
            collector.send(packet(PUBCOMP << 4, struct.pack(">H", message.packet_id)))
        for message in batch[200:]:
            resent = collector.message(20, acknowledge=False)
            assert (resent.payload, resent.packet_id) == (message.payload, message.packet_id)


def test_long_names_many_properties_and_a_large_will_are_taken(tmp_path):
    topic, pairs = "/".join(["node"] * 200), [(b"tag", b"%d" % number) for number in range(500)]
    with Broker(tmp_path) as broker:
        sensor = Client5(broker.mqtt_port, "sensor", will=("status", bytes(15_000), 1, {}))
        sensor.publish(topic, "1", 1, 1, retain=True, topic_alias=10, user_property=pairs)
        assert sensor.acknowledged(PUBACK, 1) == 0
        broker.kill()
        broker.settings["mqtt.will.grace.ms"] = 1000
        broker.start()
        wait_until(lambda: len(read(broker, "mqtt")) == 2, "the will")
        panel = Client5(broker.mqtt_port, "panel")
        assert panel.subscribe(1, ("/".join(["+"] * 200), 1)) == [1]
        message = panel.message()
        assert (message.topic, message.properties["user_property"]) == (topic, pairs)


def test_a_subscribe_with_too_many_filters_is_answered(tmp_path):
    with Broker(tmp_path) as broker:
        client = Client(broker.mqtt_port, "flow")
        filters = [(f"sensor/{number % 1500}", 1) for number in range(16_400)]
        assert client.subscribe(1, *filters) == [1] * 16_384 + [0x80] * 16
        publish(broker.mqtt_port, [("sensor/1499", b"1")])
        assert client.message()[0] == "sensor/1499"


@pytest.mark.parametrize("topic_filter", ["plant/#", "$share/g/plant/#"])
def test_a_subscriber_that_keeps_falling_behind_is_in_the_verdict(tmp_path, topic_filter):
    with Broker(tmp_path) as broker:
        slow = Client5(broker.mqtt_port, "slow", keep_alive=0, receive_maximum=1)
        slow.subscribe(1, (topic_filter, 1))
        prompt = Client(broker.mqtt_port, "prompt", keep_alive=0)
        prompt.subscribe(1, ("plant/#", 1))
        backlog = []

        def is_reported():
            publish(broker.mqtt_port, readings(20))
            assert [prompt.message()[:2] for _ in range(20)] == readings(20)
            slow.message()
            backlog.extend(range(19))
            time.sleep(0.5)
            return findings(broker, "mqtt subscribers")

        wait_until(is_reported, "the warning", 90)
        [warning] = findings(broker, "mqtt subscribers")
        name = topic_filter if topic_filter.startswith("$share") else "slow"
        assert f'subscriber "{name}" has not kept up' in warning and "affected" not in warning
        for _ in backlog:
            slow.message()
        wait_until(lambda: not findings(broker, "mqtt subscribers"), "the warning's end")


def leave_identifiers(broker, client_type, **options):
    """Fills a session with QoS 2 messages that are stored but not released."""
    sensor = client_type(broker.mqtt_port, "sensor", clean=False, **options)
    for number in range(1, 1025):
        sensor.publish("plant/press", "old", 2, number)
    for number in range(1, 1025):
        sensor.expect(PUBREC, number)
    sensor.close()


@pytest.mark.parametrize(
    ("client_type", "options"), [(Client, {}), (Client5, {"session_expiry": 600})]
)
def test_a_client_that_has_forgotten_its_identifiers_continues(tmp_path, client_type, options):
    with Broker(tmp_path) as broker:
        leave_identifiers(broker, client_type, **options)
        sensor = client_type(broker.mqtt_port, "sensor", clean=False, keep_alive=0, **options)
        sensor.publish("plant/press", "new", 2, 5000)
        assert not {PUBREC, PUBCOMP} & {kind for kind, *_ in sensor.ends(60)}
        broker.kill()
        broker.start()
        sensor = client_type(broker.mqtt_port, "sensor", clean=False, **options)
        for number in (5000, 1):
            sensor.publish("plant/press", "new", 2, number)
            sensor.expect(PUBREC, number)
        assert texts(read(broker, "mqtt")) == ["old"] * 1024 + ["new"] * 2


def test_identifiers_that_are_repeated_after_a_new_message_are_kept(tmp_path):
    """Paho sends a new message before the old ones if it is published during a reconnect."""
    new = publish_packet("plant/press", "new", 2, 5000)
    old = [publish_packet("plant/press", "old", 2, number, dup=True) for number in range(1, 1025)]
    with Broker(tmp_path) as broker:
        leave_identifiers(broker, Client)
        sensor = Client(broker.mqtt_port, "sensor", clean=False)
        sensor.send(b"".join([new, *old]))
        sensor.ends(60)
        sensor = Client(broker.mqtt_port, "sensor", clean=False)
        sensor.send(b"".join(old))
        for number in range(1, 1025):
            sensor.expect(PUBREC, number)
        assert texts(read(broker, "mqtt")) == ["old"] * 1024
