"""Tables of desired values: the rule, the downlink, and large tables in any order of keys."""

import random
import time

from .broker import Broker
from .device_commands import mirror_table
from .kafka import Connection, Record, batch
from .producers import produce

TOPIC = "settings"
SETTINGS = {"mqtt.publish.rules": f"{TOPIC} -> set/{{key}} retain=true"}
COMPACT = ("-c", "cleanup.policy=compact")


def write(broker: Broker, key: str, *values: str | None, partition: int = 0) -> None:
    """Writes the values of a key in one batch. `None` is a tombstone."""
    produce(broker, TOPIC, values, partition, key.encode())


def downlink(centre: Broker) -> str:
    """A mirror that only copies the table."""
    table: str = mirror_table(centre.bootstrap, topics=[], **{"downlink.topics": [TOPIC]})
    return table


def shuffled_table(count: int, value_bytes: int, source: random.Random) -> dict[str, bytes]:
    """A distinct value for each key, in a random order of the keys."""
    numbers = source.sample(range(count), count)
    return {f"device-{number:06}": b"%0*d" % (value_bytes, number) for number in numbers}


def write_table(
    broker: Broker, table: dict[str, bytes], batch_count: int, partitions: int = 1, codec: int = 0
) -> None:
    """Writes batches of `batch_count` records to the partitions in turn."""
    now_ms = int(time.time() * 1000)
    records = [Record(key.encode(), value, now_ms) for key, value in table.items()]
    with Connection(broker.bootstrap) as connection:
        for number, first in enumerate(range(0, len(records), batch_count)):
            encoded = batch(records[first : first + batch_count], codec)
            connection.produce(TOPIC, number % partitions, encoded)
