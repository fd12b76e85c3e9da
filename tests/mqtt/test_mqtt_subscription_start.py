"""A subscription does not wait for the publishes before it, so it gets the reactions to them."""

import pytest

from support import Broker
from support.live import RULES, payloads, publisher, store, subscriber
from support.mqtt_client import PINGRESP, PUBLISH, SUBACK, Client, packet, publish_packet, string

SUBSCRIBE = packet(0x82, b"\x7f\x00" + string("plant/a/set") + b"\x00")
WAITING = {
    "new topic": [publish_packet("plant/new/state", "on")],
    "full window": [publish_packet("plant/a/config", "{}", 1, number) for number in range(1, 100)],
    "qos 2": [publish_packet("plant/a/config", "{}", 2, 1), publish_packet("plant/a/state", "on")],
}


@pytest.mark.default
@pytest.mark.parametrize("reason", WAITING)
def test_the_command_that_answers_a_birth_arrives(tmp_path, on_faulty_disk, reason):
    with on_faulty_disk(Broker(tmp_path, RULES | {"shards": 1})) as broker:
        switch = publisher(broker, "plant/a/status")
        automation = subscriber(broker, "plant/a/status")
        plug = Client(broker.mqtt_port, "plug", clean=False)
        broker.disk.tell("slow 200000 0 0")
        birth = publish_packet("plant/a/status", "online")
        plug.send(b"".join([birth, *WAITING[reason], SUBSCRIBE]))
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
        while (first := plug.receive())[0] != PUBLISH:
            pass
        assert first[-1].endswith(b"command")
