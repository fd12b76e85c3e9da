"""A message that matches several subscriptions is sent once for each subscription identifier."""

import contextlib
import struct

import pytest

from support import Broker
from support.mqtt5_client import Client5
from support.mqtt_client import PINGRESP, PUBACK, PUBCOMP, PUBREC, PUBREL, packet
from support.producers import publish

ALARM = "plant/boiler/alarm"
RETAIN_AS_PUBLISHED = 8
PERSISTENT = {"clean": False, "session_expiry": 3600}


@pytest.fixture(params=[pytest.param("live", marks=pytest.mark.default), "committed"])
def broker(request, tmp_path):
    with Broker(tmp_path, {"mqtt.live.delivery": request.param == "live"}) as broker:
        yield broker


def subscriber(broker, qos=1, **options):
    """Identifier 1 has the highest QoS."""
    client = Client5(broker.mqtt_port, "flow", **options)
    assert client.subscribe(1, (ALARM, qos), subscription_identifier=1) == [qos]
    assert client.subscribe(2, ("plant/#", 0), subscription_identifier=2) == [0]
    return client


def copies(client, count, **options):
    """The identifiers, the QoS and the payload of the next messages."""
    messages = [client.message(**options) for _ in range(count)]
    return [(it.properties["subscription_identifier"], it.qos, it.payload) for it in messages]


def assert_nothing_follows(client):
    client.ping()
    assert client.receive()[0] == PINGRESP


def test_each_identifier_gets_one_copy_with_its_own_retain_flag(broker):
    client = subscriber(broker)
    filters = [("plant/+/alarm", RETAIN_AS_PUBLISHED), ("plant/boiler/+", 0)]
    assert client.subscribe(3, *filters, subscription_identifier=3) == [0, 0]
    plain = Client5(broker.mqtt_port)
    assert plain.subscribe(1, (ALARM, 0), ("plant/#", 1)) == [0, 1]
    publish(broker.mqtt_port, [(ALARM, b"hot")], retain=True)
    publish(broker.mqtt_port, [("plant/end", b"end")])
    messages = [client.message() for _ in range(4)]
    found = [(it.properties["subscription_identifier"], it.qos, it.retain) for it in messages]
    assert found == [([2], 0, False), ([3], 0, True), ([1], 1, False), ([2], 0, False)]
    assert [it.payload for it in messages] == [b"hot", b"hot", b"hot", b"end"]
    assert copies(plain, 2) == [([], 1, b"hot"), ([], 1, b"end")]
    # A retained message goes only to the new subscription.
    assert client.subscribe(4, ("+/+/alarm", 1), subscription_identifier=4) == [1]
    assert copies(client, 1) == [([4], 1, b"hot")]
    assert_nothing_follows(client)


def test_the_copies_wait_for_the_window_and_are_sent_again_with_their_message(broker):
    client = subscriber(broker, receive_maximum=1, **PERSISTENT)
    publish(broker.mqtt_port, [(ALARM, b"1"), (ALARM, b"2")])
    assert copies(client, 2, acknowledge=False) == [([2], 0, b"1"), ([1], 1, b"1")]
    assert_nothing_follows(client)
    client.disconnect()
    client = Client5(broker.mqtt_port, "flow", receive_maximum=1, **PERSISTENT)
    copy, tracked = client.message(), client.message()
    assert (copy.qos, copy.dup, copy.payload) == (0, False, b"1")
    assert (tracked.qos, tracked.dup, tracked.payload) == (1, True, b"1")
    assert copies(client, 2) == [([2], 0, b"2"), ([1], 1, b"2")]


@pytest.mark.parametrize("session", [{}, PERSISTENT], ids=["clean", "persistent"])
def test_large_copies_wait_for_a_full_socket(broker, seeded, session):
    client = subscriber(broker, qos=2, **session)
    assert client.subscribe(3, ("#", 1), subscription_identifier=3) == [1]
    sizes = [3_000_000, 10, *[60_000] * 10, 3000, 100]
    payloads = [seeded.randbytes(size) for size in sizes]
    sensor = Client5(broker.mqtt_port)
    levels = [1 + number % 2 for number in range(len(sizes))]
    for packet_id, (payload, qos) in enumerate(zip(payloads, levels, strict=True), 1):
        sensor.publish(ALARM, payload, qos, packet_id)
        assert sensor.acknowledged(PUBACK if qos == 1 else PUBREC, packet_id) == 0
    # The client reads only now, and its window holds all messages.
    messages = [client.message(acknowledge=False) for _ in range(3 * len(sizes))]
    found = [(it.properties["subscription_identifier"], it.qos) for it in messages]
    assert found == [copy for qos in levels for copy in [([2], 0), ([3], 0), ([1], qos)]]
    assert [it.payload for it in messages] == [it for it in payloads for _ in range(3)]
    packet_id = next(it.packet_id for it in messages if it.qos == 2)
    client.send(packet(PUBREC << 4, struct.pack(">H", packet_id)))
    client.expect(PUBREL, packet_id)
    client.send(packet(PUBCOMP << 4, struct.pack(">H", packet_id)))
    assert_nothing_follows(client)


def test_the_maximum_packet_size_applies_to_each_copy(broker):
    client = subscriber(broker, maximum_packet_size=100, receive_maximum=1)
    # With QoS 1, the packet has 27 bytes beside the payload.
    fitting = b"x" * 73
    publish(broker.mqtt_port, [(ALARM, b"x" * 200), (ALARM, fitting)])
    assert copies(client, 2) == [([2], 0, fitting), ([1], 1, fitting)]


def test_a_shared_subscription_keeps_its_own_copy(broker):
    client = subscriber(broker)
    assert client.subscribe(3, ("$share/group/plant/#", 1), subscription_identifier=3) == [1]
    publish(broker.mqtt_port, [(ALARM, b"hot")])
    assert sorted(copies(client, 3)) == [([1], 1, b"hot"), ([2], 0, b"hot"), ([3], 1, b"hot")]
    assert_nothing_follows(client)


def test_statistics_come_once_for_each_identifier(broker):
    with contextlib.closing(Client5(broker.mqtt_port)) as client:
        assert client.subscribe(1, ("$SYS/broker/version", 0), subscription_identifier=1) == [0]
        assert client.message().properties["subscription_identifier"] == [1]
        assert client.subscribe(2, ("$SYS/+/version", 0), subscription_identifier=2) == [0]
        assert [identifiers for identifiers, _, _ in copies(client, 2)] == [[1], [2]]
