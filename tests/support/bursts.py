"""Many clients that send at the same moment, as after an outage."""

import contextlib
import os
import selectors
import signal
import socket
import ssl
import time
from collections.abc import Iterator, Sequence

from support.broker import Broker
from support.kafka import TIMEOUT_MS, Record, batch
from support.mqtt_client import PUBACK, Client, packet, publish_packet
from wire import framed

SECONDS = 600


@contextlib.contextmanager
def frozen(*brokers: Broker) -> Iterator[None]:
    """Stands for a card that stalls for a moment, so that the speed of the test does not matter."""
    for broker in brokers:
        broker.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for broker in brokers:
            broker.process.send_signal(signal.SIGCONT)


def send_at_once(links: Sequence[socket.socket], data: bytes, *brokers: Broker) -> None:
    """Sends `data` on each link, as fast as TCP takes it. The brokers are frozen at first."""
    unsent = dict.fromkeys(links, memoryview(data))

    def send(link: socket.socket) -> None:
        with contextlib.suppress(BlockingIOError, ssl.SSLWantWriteError):
            while unsent[link]:
                unsent[link] = unsent[link][link.send(unsent[link]) :]

    with selectors.DefaultSelector() as selector:
        with frozen(*brokers):
            for link in links:
                link.setblocking(False)
                selector.register(link, selectors.EVENT_WRITE)
                send(link)
        while selector.get_map():
            ready = selector.select(SECONDS)
            if not ready:
                raise TimeoutError("the broker does not read")
            for link in (key.fileobj for key, _ in ready):
                assert isinstance(link, socket.socket)
                send(link)
                if not unsent[link]:
                    selector.unregister(link)
    for link in links:
        link.settimeout(SECONDS)


def readings(count: int, size: int, topic: str = "backlog") -> bytes:
    """Publishes with QoS 1 and the identifiers 1, 2, ..., for any version of MQTT.

    MQTT 5 takes the first byte of each payload for the length of its properties.
    """
    return b"".join(
        publish_packet(topic, b"\0" + os.urandom(size - 1), 1, number)
        for number in range(1, count + 1)
    )


def send_readings(devices: Sequence[Client], count: int, size: int, *brokers: Broker) -> None:
    """Returns when all are acknowledged. Commands that arrive meanwhile are acknowledged too."""
    send_at_once([device.socket for device in devices], readings(count, size), *brokers)
    for device in devices:
        for number in range(1, count + 1):
            while (received := device.receive())[0] != PUBACK:
                topic_end = 2 + int.from_bytes(received[2][:2])
                device.send(packet(PUBACK << 4, received[2][topic_end:][:2]))
            assert int.from_bytes(received[2][:2]) == number


def produce_requests(topic: str, count: int, size: int) -> bytes:
    """Requests with one record each, for partition 0."""
    records = batch([Record(None, os.urandom(size), int(time.time() * 1000))])
    data = [{"name": topic, "partition_data": [{"index": 0, "records": records}]}]
    fields = {"transactional_id": None, "acks": -1, "timeout_ms": TIMEOUT_MS, "topic_data": data}
    return b"".join(framed("Produce", 9, number, **fields) for number in range(count))


def read_responses(link: socket.socket, count: int) -> None:
    """Skips so many Kafka responses."""
    with link.makefile("rb") as stream:
        for _ in range(count):
            length = int.from_bytes(stream.read(4))
            assert len(stream.read(length)) == length > 0
