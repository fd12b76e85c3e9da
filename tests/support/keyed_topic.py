"""Meters that name themselves in the payload, and an existing keyed topic at the centre."""

import json

from kafka.partitioner.default import murmur2

from .broker import Broker
from .device_commands import mirror_table
from .producers import publish
from .waiting import wait_until

TOPIC = "meters"
RULE = f"uplink -> {TOPIC} key={{json:id}}"
METER_COUNT = 100


def mirror_to(centre: Broker, **keys: object) -> str:
    """It keeps the name of the topic."""
    own = {"target": "{topic}", "topics": [TOPIC], "downlink.topics": []}
    return mirror_table(centre.bootstrap, **own, **keys)


def publish_round(gateway: Broker, number: int) -> None:
    """One reading of each meter."""
    readings = ({"id": f"m-{meter}", "round": number} for meter in range(METER_COUNT))
    publish(gateway.mqtt_port, [("uplink", json.dumps(reading)) for reading in readings])


def placed(centre: Broker, number: int) -> list[tuple[str, int]]:
    """The keys and partitions of a round, once it has arrived."""

    def read() -> list[tuple[str, int]] | None:
        lines = centre.cli("consume", TOPIC, "-e", "-f", "%k %p %s\n").stdout.splitlines()
        rows = [line.split(" ", 2) for line in lines if line.endswith(f'"round": {number}}}')]
        found = sorted((key, int(partition)) for key, partition, _ in rows)
        return found if len(found) >= METER_COUNT else None

    return wait_until(read, f"round {number} at the centre")


def as_by_java(partition_count: int) -> list[tuple[str, int]]:
    """Where Kafka's producers put the keys."""
    keys = sorted(f"m-{meter}" for meter in range(METER_COUNT))
    return [(key, (murmur2(key.encode()) & 0x7FFFFFFF) % partition_count) for key in keys]
