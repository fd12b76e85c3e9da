"""Sensor readings as a gateway gets them: about 110 bytes of JSON, each in a batch of its own."""

import random
import time
from collections.abc import Iterable, Iterator
from typing import Any

from confluent_kafka import Producer

from .waiting import PATIENCE_SECONDS

SENSORS = 50


def readings(count: int, seed: int = 0) -> Iterator[bytes]:
    """The same `count` readings for the same seed."""
    chance = random.Random(seed)
    for number in range(count):
        yield (
            f'{{"device":"sensor-{number % SENSORS:03}","time":{1_790_000_000_000 + number * 20},'
            f'"temperature":{chance.uniform(18, 26):.1f},"humidity":{chance.randrange(40, 60)},'
            f'"battery":{90 - number % SENSORS},"status":"ok"}}'
        ).encode()


def send(
    bootstrap: str, topic: str, values: Iterable[bytes], partitions: int = 1, rate: float = 0
) -> list[float]:
    """Sends each value as one batch, `rate` a second or at once. Returns the latencies in s."""
    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "batch.num.messages": 1,
            "linger.ms": 0,
            "socket.nagle.disable": True,
            "queue.buffering.max.messages": 2000,
        }
    )
    latencies: list[float] = []

    def handle_delivery(error: object, message: Any) -> None:
        if error is not None:
            raise AssertionError(f"a reading was not stored: {error}")
        latencies.append(message.latency())

    started = time.monotonic()
    for number, value in enumerate(values):
        if rate and number == 1:
            # The first one has waited for the connection, and does not count.
            producer.flush(PATIENCE_SECONDS)
            latencies.clear()
            started = time.monotonic()
        while rate and (pause := started + number / rate - time.monotonic()) > 0:
            # A latency ends when its callback runs.
            producer.poll(max(pause, 0.001))
        while len(producer) >= 1000:
            producer.poll(0.01)
        producer.produce(topic, value, partition=number % partitions, on_delivery=handle_delivery)
    if producer.flush(PATIENCE_SECONDS) > 0:
        raise TimeoutError("readings were not acknowledged")
    return latencies
