"""Reading the connection events of a broker."""

import json
from collections.abc import Callable, Iterable
from typing import Any

from .broker import Broker
from .kafka import Connection, Record
from .waiting import wait_until

TOPIC = "presence"
SETTINGS = {"mqtt.events.topic": TOPIC}


def records(broker: Broker, topic: str = TOPIC) -> list[Record]:
    """Those of the first partition, once the topic exists."""

    def listing() -> str:
        return broker.cli("topic", "list", "--internal").stdout

    wait_until(lambda: topic in listing().split(), f"the topic {topic}")
    with Connection(broker.bootstrap) as kafka:
        return kafka.read(topic)


def histories(stored: Iterable[Record]) -> dict[str, list[str]]:
    """For each key: `connected`, `ongoing`, the reason of a disconnect, or `tombstone`."""
    found: dict[str, list[str]] = {}
    for record in stored:
        value: dict[str, Any] = json.loads(record.value or '{"event": "tombstone"}')
        word = "ongoing" if value.get("ongoing") else value.get("reason", value["event"])
        found.setdefault((record.key or b"").decode(), []).append(word)
    return found


def online(stored: Iterable[Record]) -> set[str]:
    """The keys whose last record says that they are connected."""
    return {
        key for key, words in histories(stored).items() if words[-1] in ("connected", "ongoing")
    }


def expect(read: Callable[[], list[Record]], expected: dict[str, list[str]]) -> None:
    """Waits for as many records as these histories have, and compares them."""
    count = sum(len(words) for words in expected.values())
    wait_until(lambda: len(read()) >= count, f"the events {expected}")
    if (found := histories(read())) != expected:
        raise AssertionError(f"{found} is not {expected}")
