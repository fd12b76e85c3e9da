"""Mirrors, bridges and transforms as readers of one topic, `mqtt`, which all three can read."""

import time
from typing import Any

from support.broker_process import free_port
from support.mirror_tables import completed

from .broker import Broker
from .forwarding import bridge_table
from .waiting import wait_until

TOPIC = "mqtt"
FAST_RETENTION = {"log.retention.check.interval.ms": 100}
TRANSFORM = f"""[[transform]]
name = "copy"
builtin = "redact"
on = "topic"
input.topic = "{TOPIC}"
output.topics = ["out"]
var.FIELDS = "secret"
"""
FORGET = {
    "mirror": ("mirror", "forget", "hq"),
    "bridge": ("mqtt", "forget", "cloud"),
    "transform": ("transform", "forget", "copy"),
}


def mirror_table(bootstrap: str = "", name: str = "hq", topic: str = TOPIC) -> str:
    """A mirror; by default its centre is down."""
    bootstrap = bootstrap or f"127.0.0.1:{free_port()}"
    keys = f'name = "{name}"\nbootstrap = ["{bootstrap}"]\ntopics = ["{topic}"]\n'
    return completed(f"[[mirror]]\n{keys}linger.ms = 0\nkeep.after.mirrored.ms = 0\n")


def all_tables() -> str:
    """One reader of each kind. Neither uplink works."""
    return mirror_table() + bridge_table(free_port()) + TRANSFORM


def readers(broker: Broker, field: str) -> dict[str, Any]:
    """One field of `GET /readers`, by kind."""
    return {one["kind"]: one[field] for one in broker.admin_json("/readers")["readers"]}


def wait_for_readers(broker: Broker, field: str, **expected: object) -> None:
    """Waits until there are exactly these readers, with these values."""
    wait_until(lambda: readers(broker, field) == expected, f"{field} of {expected}")


def count(broker: Broker, topic: str = TOPIC) -> int:
    """The records that a consumer gets."""
    return len(broker.cli("consume", topic, "--offset", "start:end").stdout.splitlines())


def run_retention(broker: Broker) -> None:
    """Lets all of the topic expire, and waits until each shard has deleted from another one."""
    broker.cli("topic", "alter", TOPIC, "--set", "retention.ms=1")
    control = f"control-{time.monotonic_ns()}"
    broker.cli("topic", "create", control, "--partitions=3", "-c", "retention.ms=1")
    lines = "".join(f'{{"partition":{index},"value":"1"}}\n' for index in range(3))
    for _ in range(2):
        broker.cli("produce", control, "-f", "json", stdin=lines)
        wait_until(lambda: count(broker, control) == 0, "retention")
