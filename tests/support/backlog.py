"""The backlog of a site after an outage: JSON readings from a day ago."""

import random
import time

from confluent_kafka import Producer

DAY_MS = 86_400_000
READING = (
    b'{"sequence": %d, "time": %d, "temperature": %.1f, "pressure": %.2f, "rpm": %d, '
    b'"state": "running"}'
)


def store_readings(
    bootstrap: str, topic: str, count: int, settings: dict[str, str | int] | None = None
) -> None:
    """Stores numbered readings of 100 pumps, 10 ms apart, in partition 0."""
    limits = {"queue.buffering.max.messages": count, "batch.size": 16_000, "linger.ms": 50}
    client = {"bootstrap.servers": bootstrap, "enable.idempotence": True}
    producer = Producer({**client, **limits, **(settings or {})})
    draw = random.Random(1)
    first_ms = time.time_ns() // 1_000_000 - DAY_MS - 10 * count
    for number in range(count):
        time_ms = first_ms + 10 * number
        values = (draw.gauss(60, 2), draw.gauss(4, 0.1), draw.randint(1440, 1460))
        key = b"plant/line-1/pump-%d/state" % (number % 100)
        producer.produce(topic, READING % (number, time_ms, *values), key, 0, timestamp=time_ms)
    if producer.flush(120):
        raise AssertionError(f"topic {topic} has not taken all readings")
