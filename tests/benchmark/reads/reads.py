"""Counts the bytes that each reader reads for each byte of the values that it delivers.

`./tests/bench reads [NAME...]`. Each reader runs on a new gateway with 130 MB, after a restart, at
a usual size and at ten times that. Prints a Markdown table, and fails if a bound is exceeded.
"""

import argparse
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

import log_readers as log
import mqtt_readers as mqtt
from counting import Count

from support import Broker

SCALES = (1, 10)
LARGE_BATCH, LARGE_VALUE = log.LARGE_BATCH_COUNT, mqtt.LARGE_VALUE_BYTES


class Reader(NamedTuple):
    """A load, the file under `daemon` that reads the log for it, and the bound for each scale."""

    load: Callable[[Broker, int], Count]
    source: str
    bounds: tuple[float, float]


FETCH = "kafka/src/handlers/fetch/read_ahead.rs"
MIRROR = "mirror/src/forward/reads.rs"
MQTT = "mqtt/storage/src/log/fetch.rs"
HTTP = "http/src/leader_reads.rs"
PAGE = "admin/src/page/records.rs"

READERS = {
    "fetch": Reader(log.fetch, FETCH, (1.2, 1.2)),
    "fetch-partitions": Reader(log.fetch_partitions, FETCH, (1.2, 1.2)),
    "mirror-sticky": Reader(partial(log.mirror, mode="sticky"), MIRROR, (1.3, 1.25)),
    "mirror-preserve": Reader(partial(log.mirror, mode="preserve"), MIRROR, (1.3, 1.25)),
    "mirror-key": Reader(partial(log.mirror, mode="key"), MIRROR, (1.25, 1.2)),
    "bridge": Reader(mqtt.bridge, "bridge/src/reads.rs", (1.3, 1.3)),
    "transform": Reader(log.transform, "transform/src/lane.rs", (1.2, 1.2)),
    "tier-upload": Reader(log.tier_upload, "tier/src/uploads.rs", (1.2, 1.2)),
    "tier-download": Reader(log.tier_download, FETCH, (1.2, 1.2)),
    # After a start, one scan finds the messages of all sessions, and each is then read again.
    "mqtt-backlog": Reader(partial(mqtt.backlog, topic_filter="plant/#"), MQTT, (2.6, 2.6)),
    "mqtt-filter": Reader(partial(mqtt.backlog, topic_filter="plant/99"), MQTT, (1.6, 1.6)),
    # Tables are delivered in the order of topics, so each refill of the cache is a pass.
    "retained": Reader(partial(mqtt.retained, value_bytes=LARGE_VALUE), MQTT, (2.7, 11)),
    "desired": Reader(partial(mqtt.desired, value_bytes=LARGE_VALUE), MQTT, (2.2, 9)),
    # At the usual size, the index holds these messages.
    "retained-small": Reader(partial(mqtt.retained, value_bytes=100), MQTT, (0.2, 1.3)),
    # A single message costs its whole batch.
    "retained-device": Reader(
        partial(mqtt.retained, value_bytes=LARGE_VALUE, is_by_device=True), MQTT, (11, 11)
    ),
    "desired-device": Reader(
        partial(mqtt.desired, value_bytes=LARGE_VALUE, is_by_device=True), MQTT, (4, 9)
    ),
    "mqtt-sessions": Reader(mqtt.sessions, MQTT, (55, 75)),
    "http": Reader(partial(log.http, batch_count=100), HTTP, (1.2, 1.2)),
    "http-large-batches": Reader(partial(log.http, batch_count=LARGE_BATCH), HTTP, (1.2, 1.2)),
    "search-forward": Reader(partial(log.search, link="Newer", batch_count=16), PAGE, (1.2, 1.2)),
    "search-back": Reader(partial(log.search, link="Older", batch_count=16), PAGE, (1.3, 1.3)),
    "search-large-batches": Reader(
        partial(log.search, link="Older", batch_count=LARGE_BATCH), PAGE, (1.3, 1.3)
    ),
    "csv": Reader(log.csv, PAGE, (2.2, 2.2)),
}

# The other files that read a log, and why they have no load.
UNMEASURED = {
    "http/src/idempotent.rs": "one batch for a repeated request",
    "mirror/src/downlink/commands/held.rs": "the commands that an operator releases",
    "mirror/src/downlink/replies.rs": "the original of a record that has returned",
    "mirror/src/downlink/runner.rs": "the end of a copy, at a start",
    "mirror/src/forward/letter_writers.rs": "dead letters, for the status",
    "mqtt/src/service/activity/scan.rs": "the newest messages, for the activity of topics",
    "tier/src/backup.rs": "internal topics, which it copies whole",
    "tier/src/leaders.rs": "single batches, which tell the history of a log",
    "transform/src/mirrored.rs": "the first read of a mirror at a new leader",
    "transform/src/store.rs": "one piece of a module",
    "transform/src/births.rs": "the births of Sparkplug devices, at a start",
}


def measure(reader: Reader, scale: int, work: Path | None) -> float:
    """The bytes read for each byte delivered."""
    with (
        tempfile.TemporaryDirectory(dir=work) as directory,
        Broker(Path(directory).resolve() / "gateway") as gateway,
    ):
        count = reader.load(gateway, scale)
    return count.read_bytes / count.delivered_bytes


def main() -> int:
    """Measures the readers that are named, or all."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(READERS))
    parser.add_argument("--work", type=Path, help="directory for the data")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - set(READERS):
        parser.error(f"no such reader: {', '.join(sorted(unknown))}")
    print("| Reader | Usual size | Bound | Ten times | Bound |\n|---|---|---|---|---|")
    failed = []
    for name in arguments.names or READERS:
        reader, cells = READERS[name], [name]
        for scale, bound in zip(SCALES, reader.bounds, strict=True):
            ratio = measure(reader, scale, arguments.work)
            cells += [f"{ratio:.2f}", f"{bound:g}"]
            if ratio > bound:
                failed.append(f"{name} reads {ratio:.2f} times its bytes at scale {scale}")
        print(f"| {' | '.join(cells)} |", flush=True)
    for failure in failed:
        print(f"FAILED: {failure}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
