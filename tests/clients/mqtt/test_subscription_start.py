"""What a new subscription gets first, what may not be published, and the $SYS tree."""

import struct

import pytest
from suite import fresh

from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, PUBLISH, SUBACK, Client, packet, publish_packet, string


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("qos", [0, 1, 2])
@pytest.mark.parametrize("share", ["", "$share/group/"])
def test_a_client_does_not_get_what_it_published_before_it_subscribed(port, share, qos, clean):
    base = fresh("cmnd")
    client = Client(port, fresh("c"), clean=clean)
    client.send(
        publish_packet(f"{base}/before", "x", qos, 1)
        + publish_packet(f"{base}/kept", "x", qos, 2, retain=True)
        + packet(0x82, struct.pack(">H", 3) + string(f"{share}{base}/#") + b"\0")
        + publish_packet(f"{base}/kept", "after")
    )
    received, has_suback = [], False
    while (f"{base}/kept".encode() + b"after", 0) not in received:
        kind, flags, body = client.receive()
        has_suback |= kind == SUBACK
        if kind == PUBLISH:
            received.append((body[2:], flags & 1))
    retained = [] if share else [(f"{base}/kept".encode() + b"x", 1)]
    assert has_suback
    assert received[:-1] == retained


@pytest.mark.parametrize("character", ["\r", "\n", "\t", "\x7f", "\x85", "\ufdd0", "\uffff"])
def test_control_characters_never_reach_subscribers(port, character):
    assert Client5(port, fresh("c")).subscribe(1, (f"a{character}", 0), ("a", 0)) == [0x8F, 0]
    for topic, properties in [
        (f"a{character}", {}),
        ("a", {"response_topic": character}),
    ]:
        client = Client5(port, fresh("c"))
        client.publish(topic, "x", 1, 1, **properties)
        assert client.acknowledged(PUBACK, 1) == 0x90
    topic = fresh("t")
    client = Client5(port, fresh("c"))
    client.subscribe(1, (topic, 0))
    publisher = Client5(port, fresh("c"))
    publisher.publish(topic, "x", 1, 1, content_type=character, user_property=("name", character))
    assert publisher.acknowledged(PUBACK, 1) == 0
    message = client.message()
    assert message.payload == b"x"
    assert not {"content_type", "user_property"} & set(message.properties)


def test_sys_has_the_common_topics_and_cannot_be_published_to(port):
    client = Client5(port, fresh("c"))
    client.publish("$SYS/broker/version", "forged", 1, 1, retain=True)
    assert client.acknowledged(PUBACK, 1) == 0x87
    assert client.subscribe(2, ("$SYS/broker/+", 1), ("$SYS/broker/clients/connected", 0)) == [1, 0]
    messages = [client.message() for _ in range(3)]
    assert all(message.retain for message in messages)
    version, uptime, connected = (message.payload for message in messages)
    assert version.startswith(b"sluice version ")
    assert uptime.endswith(b" seconds")
    assert int(connected) >= 1
