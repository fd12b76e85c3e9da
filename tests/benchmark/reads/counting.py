"""What the loads of `./tests/bench reads` share: the data, and the count of the bytes read."""

import random
from collections.abc import Callable
from typing import NamedTuple

from support import Broker, wait_until
from support.kafka import Connection, batch
from support.producers import records_of

TOPIC = "events"
VALUE_BYTES = 1000
# 4 MB at the usual size, which is twice the batch cache of a gateway.
RECORD_COUNT = 4000
WAIT_SECONDS = 600


class Count(NamedTuple):
    """The bytes that a reader has read, and those of the records that it was to deliver."""

    read_bytes: float
    delivered_bytes: float


def value(source: random.Random, size_bytes: int = VALUE_BYTES) -> bytes:
    """A JSON object of this size."""
    return b'{"data":"%s"}' % source.randbytes(size_bytes).hex()[: size_bytes - 11].encode()


def fill(gateway: Broker, count: int, batch_count: int = 16, partitions: int = 1) -> None:
    """Creates the topic. Its records have 1,000 keys, and its partitions get batches in turn."""
    gateway.cli("topic", "create", TOPIC, "--partitions", partitions)
    source = random.Random(1)
    with Connection(gateway.bootstrap) as connection:
        for number, first in enumerate(range(0, count, batch_count)):
            numbers = range(first, min(count, first + batch_count))
            records = records_of(value(source) for _ in numbers)
            keyed = (
                record._replace(key=b"%d" % (index % 1000))
                for index, record in zip(numbers, records, strict=True)
            )
            connection.produce(TOPIC, number % partitions, batch(keyed))


def read_bytes(gateway: Broker) -> float:
    """What it has read from its disk since its start."""
    return float(gateway.metrics().total("sluice_disk_read_bytes_total"))


def restart(gateway: Broker) -> None:
    """Empties the caches."""
    gateway.stop()
    gateway.start()


def reads_of(gateway: Broker, work: Callable[[], object]) -> float:
    """The bytes that a gateway reads for some work."""
    before = read_bytes(gateway)
    work()
    return read_bytes(gateway) - before


def cold_reads_of(gateway: Broker, work: Callable[[], object]) -> float:
    """The same with empty caches."""
    restart(gateway)
    return reads_of(gateway, work)


def reads_with_table(gateway: Broker, table: str, is_done: Callable[[], object]) -> float:
    """The bytes that a reader reads which starts with the broker, without those of the start."""
    restart(gateway)
    start_bytes = read_bytes(gateway)
    gateway.tables += table
    restart(gateway)
    wait_until(is_done, "the reader", WAIT_SECONDS)
    return read_bytes(gateway) - start_bytes
