"""Sending readings to the built-ins `summary` and `alarm`, and adding up what they write."""

import json
from collections import Counter
from collections.abc import Iterable
from typing import Any

from .kafka import Record
from .secure import table


def declared(builtin: str, output: str, **variables: str) -> str:
    """The table of a built-in of that name, which reads the topic `raw`."""
    keys = {"name": builtin, "builtin": builtin, "input.topic": "raw", "output.topics": [output]}
    return str(table("transform", keys | {f"var.{name}": text for name, text in variables.items()}))


def _add(totals: Counter[Any], record: Record, count: int, total: int) -> None:
    """Every interval of the tests divides two seconds."""
    totals[record.key, record.timestamp // 2000, "count"] += count
    totals[record.key, record.timestamp // 2000, "sum"] += total


def totals_of_readings(readings: Iterable[Record]) -> Counter[Any]:
    """The count and the sum of bare integers, for each key and two seconds."""
    totals: Counter[Any] = Counter()
    for reading in readings:
        _add(totals, reading, 1, int(reading.value or b""))
    return totals


def totals_of_summaries(summaries: Iterable[Record]) -> Counter[Any]:
    """The same, from the summaries of those readings."""
    totals: Counter[Any] = Counter()
    for summary in summaries:
        figures = json.loads(summary.value or b"")["value"]
        _add(totals, summary, figures["count"], round(figures["count"] * figures["mean"]))
    return totals


def changes_of_readings(readings: Iterable[Record], limit: int) -> list[tuple[Any, ...]]:
    """The key, timestamp and state of each change of an alarm above a limit."""
    raised: set[bytes | None] = set()
    changes = []
    for reading in readings:
        is_high = int(reading.value or b"") > limit
        if is_high != (reading.key in raised):
            raised ^= {reading.key}
            changes.append((reading.key, reading.timestamp, "raised" if is_high else "cleared"))
    return changes


def changes_of_alarms(alarms: Iterable[Record]) -> list[tuple[Any, ...]]:
    """The same, from the outputs of `alarm`."""
    return [
        (alarm.key, alarm.timestamp, json.loads(alarm.value or b"")["alarm"]["state"])
        for alarm in alarms
    ]
