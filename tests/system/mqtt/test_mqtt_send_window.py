"""The send window starts at 20, and grows only when acknowledgements show that it is too small."""

import contextlib
import struct
import time

import pytest

from support import Broker
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, Client, packet, publish_packet
from support.producers import publish
from support.relay import Relay


def readings(count):
    return [("meter", b"%d" % number) for number in range(count)]


def take_window(client, quiet_seconds=2):
    """The packet identifiers of all messages that arrive without an acknowledgement."""
    packet_ids = [client.message(acknowledge=False)[4]]
    with contextlib.suppress(TimeoutError):
        while True:
            packet_ids.append(client.message(quiet_seconds, acknowledge=False)[4])
    return packet_ids


def acknowledgements(packet_ids):
    return b"".join(packet(PUBACK << 4, struct.pack(">H", number)) for number in packet_ids)


@pytest.mark.parametrize(
    ("settings", "options", "count"),
    [
        pytest.param({}, {}, 20, marks=pytest.mark.default),
        ({"mqtt.send.window": 500}, {}, 500),
        ({"mqtt.send.window": 500}, {"receive_maximum": 5}, 5),
        ({}, {"receive_maximum": 100}, 100),
    ],
)
def test_a_client_that_acknowledges_nothing_keeps_its_first_window(
    tmp_path, settings, options, count
):
    with Broker(tmp_path, settings) as broker:
        collector = Client5(broker.mqtt_port, **options)
        collector.subscribe(1, ("meter", 1))
        publish(broker.mqtt_port, readings(600))
        assert [collector.message(acknowledge=False) for _ in range(count)]
        assert collector.is_quiet(2)


@pytest.mark.timed
def test_the_window_of_a_collector_doubles_and_that_of_a_worker_does_not(tmp_path):
    with Broker(tmp_path) as broker:
        collector, worker = Client(broker.mqtt_port), Client(broker.mqtt_port)
        for client in (collector, worker):
            client.subscribe(1, ("meter", 1))
        publish(broker.mqtt_port, [("result", b"first"), *readings(1)])
        for client in (collector, worker):
            client.message()
        publish(broker.mqtt_port, readings(600))
        for count in (20, 40, 80):
            batch, jobs = take_window(collector, 1), take_window(worker, 1)
            assert (len(batch), len(jobs)) == (count, 20)
            for client, result_count in ((collector, 1), (worker, len(jobs))):
                for _ in range(result_count):
                    client.publish("result", "done", 1, 1)
                    client.expect(PUBACK, 1)
            collector.send(acknowledgements(batch))
            worker.send(acknowledgements(jobs))


@pytest.mark.timed
def test_a_client_that_publishes_fills_a_link_of_600_ms(tmp_path):
    count = 3000
    with Broker(tmp_path) as broker:
        link = Relay(f"127.0.0.1:{broker.mqtt_port}", delay=0.3)
        with contextlib.closing(link):
            device = Client(link.port, "device")
            device.subscribe(1, ("meter", 1))
            publish(broker.mqtt_port, readings(count))
            start, received_count = time.monotonic(), 0
            while received_count < count:
                kind, _, body = device.receive()
                if kind != PUBACK:
                    received_count += 1
                    device.send(packet(PUBACK << 4, body[7:9]))
                    if received_count % 10 == 0:
                        device.send(publish_packet("result", "done", 1, received_count))
            # A window of 20 would take 90 seconds.
            assert time.monotonic() - start < 15
