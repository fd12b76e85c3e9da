"""A subscription does not wait for the publishes before it, so it gets the reactions to them."""

import pytest

from support import Broker, wait_until
from support.live import RULES, payloads, publisher, store, subscriber
from support.mqtt_client import (
    PINGRESP,
    PUBACK,
    PUBLISH,
    SUBACK,
    Client,
    packet,
    publish_packet,
    string,
)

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


@pytest.mark.default
def test_the_packets_of_a_large_write_precede_the_reaction_to_its_first(tmp_path):
    with Broker(tmp_path, {"shards": 1}) as broker:
        publisher(broker, "first")
        automation = subscriber(broker, "status")
        for number in range(20):
            plug = Client(broker.mqtt_port, f"plug-{number}")
            discovery = publish_packet("config", "x" * 500) * 20
            plug.send(publish_packet("status", "online") + discovery + subscribe("set"))
            automation.receive()
            automation.publish("set", "command")
            assert plug.receive()[0] == SUBACK
            automation.publish("set", "end")
            assert payloads(plug, 1) == ["command"] and payloads(plug, 1) == ["end"]
            plug.disconnect()


@pytest.mark.default
@pytest.mark.parametrize("is_live", [True, False])
@pytest.mark.parametrize("last_qos", [0, 1])
def test_retained_values_of_a_resumed_session_do_not_run_backwards(tmp_path, is_live, last_qos):
    with Broker(tmp_path, {"mqtt.live.delivery": is_live}) as broker:
        hub = publisher(broker, "first")
        hub.publish("counter", "0", 1, 1, retain=True)
        hub.expect(PUBACK, 1)
        panel = Client(broker.mqtt_port, "panel", clean=False)
        assert panel.subscribe(1, ("counter", 1)) == [1]
        panel.message(acknowledge=False)
        panel.disconnect()
        wait_until(lambda: broker.admin_json("/mqtt")["connections"] == 1, "the disconnect")
        for number in (1, 2):
            hub.publish("counter", str(number), 1, 1, retain=True)
            hub.expect(PUBACK, 1)
        hub.publish("counter", "3", last_qos, 1, retain=True)
        if last_qos:
            hub.expect(PUBACK, 1)
        store(hub, "first", "-")

        panel = Client(broker.mqtt_port, "panel", clean=False)
        assert payloads(panel, 3 + last_qos) == ["1", "2", "3", "3"][: 3 + last_qos]
        store(hub, "counter", "4")
        assert payloads(panel, 1) == ["4"]
