"""A subscriber gets its earlier messages, then the retained ones, then those published later."""

import select
import struct

import pytest

from support import Broker
from support.mqtt5_client import Client5, properties
from support.mqtt_client import PINGRESP, PUBLISH, SUBACK, Client, packet, string
from support.mqtt_publishers import retain_all


@pytest.mark.parametrize("shards", [1, pytest.param(2, marks=pytest.mark.default)])
def test_a_slow_subscriber_gets_the_values_of_its_subscription_and_then_the_rest(tmp_path, shards):
    with Broker(tmp_path, {"shards": shards}) as broker:
        device = Client5(broker.mqtt_port)
        # The index caches only the small ones.
        values = [(f"state/{n:03}", b"x" * (1500 if n % 3 else 1)) for n in range(200)]
        values.append(("config", b"last filter"))
        retain_all(device, values)
        reader = Client5(broker.mqtt_port, receive_maximum=5)
        reader.subscribe(1, ("other", 0), ("$share/g/job", 0))
        reader.subscribe(2, ("state/#", 1), ("config", 1))
        topics = ["other", "job", "state/000", "state/198", "state/199", "state/198", "state/new"]
        later = [(topic, b"%d" % number) for number, topic in enumerate(topics)]
        retain_all(device, later)

        first = [reader.message() for _ in values]
        assert [message[:2] for message in first] == values
        assert all(message.retain for message in first)
        assert sorted(reader.message()[:2] for _ in later) == sorted(later)
        assert reader.is_quiet()


def test_a_session_that_subscribes_again_gets_its_backlog_first(tmp_path):
    session = {"clean": False, "session_expiry": 60, "receive_maximum": 2}
    with Broker(tmp_path, {"num.partitions": 3}) as broker:
        reader = Client5(broker.mqtt_port, "panel", **session)
        reader.subscribe(1, ("state/#", 1))
        reader.disconnect()
        retain_all(Client5(broker.mqtt_port), [(f"state/{n % 6}", str(n)) for n in range(60)])

        reader = Client5(broker.mqtt_port, "panel", **session)
        unacknowledged = [reader.message(acknowledge=False) for _ in range(2)]
        reader.subscribe(1, ("state/#", 1))
        retain_all(Client5(broker.mqtt_port), [(f"state/{n}", "later") for n in range(6)])
        for message in unacknowledged:
            reader.acknowledge(message.packet_id)
        assert sorted(int(message.payload) for message in unacknowledged + receive(reader, 58)) == [
            *range(60)
        ]
        assert [int(message.payload) for message in receive(reader, 6)] == [*range(54, 60)]
        assert {message.payload for message in receive(reader, 6)} == {b"later"}


def receive(client, count):
    return [client.message() for _ in range(count)]


def test_other_clients_are_served_during_a_search(tmp_path):
    with Broker(tmp_path, {"shards": 1}) as broker:
        values = [(f"plant/{n}/value", "1") for n in range(10_000)]
        retain_all(Client5(broker.mqtt_port), [*values, ("plant/last/alarm199", "1")])
        other = Client(broker.mqtt_port)
        searcher = Client5(broker.mqtt_port, keep_alive=0)
        filters = b"".join(string(f"plant/+/alarm{n}") + b"\0" for n in range(200))
        searcher.send(packet(0x82, struct.pack(">H", 1) + properties() + filters))
        assert searcher.receive()[0] == SUBACK
        ping_count = 0
        while not searcher.buffer and not select.select([searcher.socket], [], [], 0)[0]:
            other.ping()
            assert other.receive()[0] == PINGRESP
            ping_count += 1
        assert searcher.receive()[0] == PUBLISH
        assert ping_count >= 10
