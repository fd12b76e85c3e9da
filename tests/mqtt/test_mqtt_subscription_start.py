"""A subscription does not wait for the publishes before it, so it gets the reactions to them."""

import pytest

from support import Broker
from support.live import RULES, payloads, publisher, store, subscriber
from support.mqtt_client import PINGRESP, PUBLISH, SUBACK, Client, packet, publish_packet, string

WAITING = {
    "new topic": [publish_packet("plant/new/state", "on")],
    "full window": [publish_packet("plant/a/config", "{}", 1, number) for number in range(1, 100)],
    "qos 2": [publish_packet("plant/a/config", "{}", 2, 1), publish_packet("plant/a/state", "on")],
}


def subscribe(topic_filter):
    return packet(0x82, b"\x7f\x00" + string(topic_filter) + b"\x00")


def first_message(client):
    """The body of the next PUBLISH."""
    while (received := client.receive())[0] != PUBLISH:
        pass
    return received[-1]


@pytest.mark.default
@pytest.mark.parametrize("reason", WAITING)
def test_the_command_that_answers_a_birth_arrives(tmp_path, on_faulty_disk, reason):
    with on_faulty_disk(Broker(tmp_path, RULES | {"shards": 1})) as broker:
        switch = publisher(broker, "plant/a/status")
        automation = subscriber(broker, "plant/a/status")
        plug = Client(broker.mqtt_port, "plug", clean=False)
        broker.disk.tell("slow 200000 0 0")
        birth = publish_packet("plant/a/status", "online")
        plug.send(b"".join([birth, *WAITING[reason], subscribe("plant/a/set")]))
        assert payloads(automation, 1) == ["online"]
        # The broker has read the plug's whole write when it responds to a ping after it.
        plug.ping()
        received = []
        while PINGRESP not in received:
            received.append(plug.receive()[0])
        store(switch, "plant/a/set", "command")
        while SUBACK not in received:
            received.append(plug.receive()[0])
        store(switch, "plant/a/set", "end")
        assert first_message(plug).endswith(b"command")


@pytest.mark.default
@pytest.mark.parametrize("is_live", [True, False])
def test_a_client_that_widens_its_filter_misses_no_message(tmp_path, is_live):
    with Broker(tmp_path, {"mqtt.live.delivery": is_live}) as broker:
        client = publisher(broker, "first")
        assert client.subscribe(1, ("a/x", 0)) == [0]
        earlier = publish_packet("a/y", "unwanted") + publish_packet("a/x", "earlier")
        unsubscribe = packet(0xA2, b"\x00\x02" + string("a/x"))
        client.send(earlier + subscribe("a/+") + unsubscribe + publish_packet("a/x", "later"))
        assert first_message(client).endswith(b"earlier")
        assert first_message(client).endswith(b"later")


@pytest.mark.default
def test_a_shared_subscription_precedes_the_next_publish(tmp_path):
    with Broker(tmp_path) as broker:
        client = publisher(broker, "first")
        client.send(subscribe("$share/workers/jobs") + publish_packet("jobs", "first"))
        assert client.receive()[0] == SUBACK
        client.publish("jobs", "second")
        assert first_message(client).endswith(b"first")
