"""Tiered topics: filling them, waiting for eviction, and reading them back."""

import hashlib
import time
from collections.abc import Iterable
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from .broker import Broker
from .kafka import EARLIEST, FETCH_BYTES, LATEST, NO_PRODUCER, Connection, Record, batch
from .waiting import PATIENCE_SECONDS, wait_until

MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED = -3, -4, -5
SEGMENT_BYTES = 65536
CONFIGS = {
    "remote.storage.enable": "true",
    "segment.bytes": SEGMENT_BYTES,
    "local.retention.bytes": 1,
}
BATCH_RECORDS = 20
BEGAN_MS = int(time.time() * 1000) - 600_000


def create(broker: Any, topic: str, *flags: object, **configs: object) -> None:
    """A tiered topic that keeps one segment locally. `_` in a config's name stands for a dot."""
    settings = CONFIGS | {name.replace("_", "."): value for name, value in configs.items()}
    pairs = (part for name, value in settings.items() for part in ("-c", f"{name}={value}"))
    broker.cli("topic", "create", topic, *flags, *pairs)


def value(number: int, salt: str = "") -> bytes:
    """500 bytes, of which half compress."""
    return hashlib.shake_128(f"{salt}{number}".encode()).digest(250).ljust(500, b".")


def values(numbers: Iterable[int], salt: str = "") -> list[bytes]:
    """The values of these numbers."""
    return [value(number, salt) for number in numbers]


def records(first: int, salt: str = "", began_ms: int = BEGAN_MS, producer: int = -1) -> bytes:
    """One batch. Each record's timestamp is `began_ms` plus its number."""
    numbers = range(first, first + BATCH_RECORDS)
    sequence = NO_PRODUCER if producer < 0 else (producer, 0, first)
    return batch((Record(None, value(one, salt), began_ms + one) for one in numbers), 0, sequence)


def fill(broker: Broker, topic: str, numbers: range, partition: int = 0, **options: Any) -> None:
    """Produces the records of these numbers."""
    with Connection(broker.bootstrap) as kafka:
        for first in numbers[::BATCH_RECORDS]:
            kafka.produce(topic, partition, records(first, **options))


def list_offset(broker: Broker, topic: str, timestamp: int, partition: int = 0) -> Any:
    """The response to a ListOffsets that knows all special timestamps."""
    wanted = {"partition_index": partition, "current_leader_epoch": -1, "timestamp": timestamp}
    topics = [{"name": topic, "partitions": [wanted]}]
    with Connection(broker.bootstrap) as kafka:
        response = kafka.ask("ListOffsets", 9, replica_id=-1, isolation_level=0, topics=topics)
    return response.topics[0].partitions[0]


def offset(broker: Broker, topic: str, timestamp: int, partition: int = 0) -> int:
    """As `list_offset`, repeated while it fails."""

    def found() -> Any:
        response = list_offset(broker, topic, timestamp, partition)
        return response.error_code == 0 and [response.offset]

    return wait_until(found, f"the offset of {timestamp} in {topic}")[0]


def wait_until_evicted(broker: Broker, topic: str, partition: int = 0) -> int:
    """Waits until all is uploaded and at most two segments are local; returns the local start."""
    end = offset(broker, topic, LATEST, partition)
    wait_until(lambda: offset(broker, topic, LATEST_TIERED, partition) == end - 1, "the upload")
    least = end - 2 * SEGMENT_BYTES // len(value(0))
    wait_until(lambda: offset(broker, topic, EARLIEST_LOCAL, partition) > least, "the eviction")
    return offset(broker, topic, EARLIEST_LOCAL, partition)


def fetch(broker: Broker, topic: str, position: int, wait_ms: int = 300) -> Any:
    """The response to one fetch of partition 0."""
    wanted = {"partition": 0, "fetch_offset": position, "partition_max_bytes": FETCH_BYTES}
    fields = {"replica_id": -1, "max_wait_ms": wait_ms, "min_bytes": 1, "max_bytes": FETCH_BYTES}
    topics = [{"topic": topic, "partitions": [wanted]}]
    with Connection(broker.bootstrap) as kafka:
        response = kafka.ask("Fetch", 11, topics=topics, forgotten_topics_data=[], **fields)
    return response.responses[0].partitions[0]


def consume(
    bootstrap: str, topic: str, partition: int = 0, **settings: object
) -> list[tuple[int, bytes]]:
    """Offsets and values from the start to the end, by librdkafka. Any error fails."""
    base = {"group.id": "unused", "enable.partition.eof": True, "auto.offset.reset": "error"}
    base |= {"bootstrap.servers": bootstrap, "check.crcs": True, "enable.auto.commit": False}
    consumer = Consumer(base | {name.replace("_", "."): one for name, one in settings.items()})
    found: list[tuple[int, bytes]] = []
    try:
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
        while (message := consumer.poll(PATIENCE_SECONDS)) is not None:
            if (failure := message.error()) and failure.name() == "_PARTITION_EOF":
                return found
            assert not failure, failure
            found.append((message.offset(), message.value()))
    finally:
        consumer.close()
    raise TimeoutError(f"{topic}: nothing after {len(found)} records")


def assert_whole(broker: Broker, topic: str, end: int) -> None:
    """Partition 0 starts at 0 and has the records of `fill`."""
    assert offset(broker, topic, EARLIEST) == 0
    assert consume(broker.bootstrap, topic) == list(enumerate(values(range(end))))


def wait_for_status(broker: Broker, text: str, is_shown: bool = True) -> None:
    """Waits until `sluice status` shows a text, or no longer does."""
    wait_until(lambda: (text in broker.status_text()) == is_shown, f"{text!r}: {is_shown}")
