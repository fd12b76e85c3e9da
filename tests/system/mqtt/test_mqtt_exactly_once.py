"""Messages with QoS 2 arrive once and in order, over lost connections and kills."""

import struct

import pytest

from support import Broker
from support.kafka import LATEST, Connection
from support.mqtt_client import PUBCOMP, PUBLISH, PUBREC, PUBREL, Client, packet, publish_packet

MESSAGES = 300


class Subscriber:
    """The client's side of QoS 2: it discards a PUBLISH whose identifier it still holds."""

    def __init__(self):
        self.held, self.received = set(), []

    def step(self, client):
        kind, flags, body = client.receive(60)
        if kind == PUBREL:
            self.held.discard(body)
            client.send(packet(PUBCOMP << 4, body))
            return
        assert (kind, flags >> 1 & 3) == (PUBLISH, 2)
        start = 2 + struct.unpack(">H", body[:2])[0]
        packet_id, payload = body[start : start + 2], body[start + 2 :]
        if packet_id not in self.held:
            self.held.add(packet_id)
            self.received.append(int(payload))
        client.send(packet(PUBREC << 4, packet_id))


@pytest.mark.parametrize("shards", [1, pytest.param(2, marks=pytest.mark.default)])
def test_a_session_gets_each_message_with_qos_2_once(tmp_path, seeded, shards):
    with Broker(tmp_path, {"shards": shards}) as broker:
        client = Client(broker.mqtt_port, "reader", clean=False)
        assert client.subscribe(1, ("counter", 2)) == [2]
        client.disconnect()
        publisher = Client(broker.mqtt_port, "publisher", timeout=60)
        for number in range(MESSAGES):
            publisher.publish("counter", str(number), 2, number + 1)
        for number in range(MESSAGES):
            publisher.expect(PUBREC, number + 1)

        subscriber, connections = Subscriber(), 0
        while len(subscriber.received) < MESSAGES or subscriber.held:
            client = Client(broker.mqtt_port, "reader", clean=False, timeout=60)
            for _ in range(seeded.randrange(30, 130)):
                if len(subscriber.received) < MESSAGES or subscriber.held:
                    subscriber.step(client)
            connections += 1
            if connections % 2:
                broker.kill()
                broker.start()
            client.close()
        assert connections >= 4
        assert subscriber.received == list(range(MESSAGES))


@pytest.mark.parametrize("shards", [1, pytest.param(4, marks=pytest.mark.default)])
def test_unreleased_publishes_outlive_their_connection_and_keep_their_order(tmp_path, shards):
    def exchange(published, released):
        """Takes the session over, and returns the number of stored messages."""
        client = Client(broker.mqtt_port, "meter", clean=False)
        client.send(b"".join(publish_packet("a", "x", 2, one, dup=True) for one in published))
        for packet_id in published:
            client.expect(PUBREC, packet_id)
        for packet_id in released:
            client.release(packet_id)
            client.expect(PUBCOMP, packet_id)
        with Connection(broker.bootstrap) as kafka:
            return kafka.offset("mqtt", 0, LATEST)

    with Broker(tmp_path, {"shards": shards, "memory": "400M"}) as broker:
        assert exchange([2, 4], []) == 2
        assert exchange([1, 2, 3, 4], [2, 3]) == 4
        assert exchange([], []) == 4
        assert exchange([1, 2, 3, 4], [1]) == 6
        broker.kill()
        broker.start()
        assert exchange([1, 2, 3, 4], []) == 7
        Client(broker.mqtt_port, "meter").disconnect()
        assert exchange([1, 2, 3, 4], []) == 11
