#!/usr/bin/env python3
"""Where the time of the emulated card goes, from the block layer's trace.

Called by ./tests/bench trace; needs root, `perf` and `filefrag`. Prints the load's figures and the
requests of the first node's card by what they write. Every request is in WORK/trace.txt.
"""

import argparse
import bisect
import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import report  # noqa: E402
from cells import FILL_MEGABYTES, HEADLINE, PAUSES, THROTTLE  # noqa: E402
from disk import SECTOR_BYTES, Card, Timing, throttled  # noqa: E402
from systems import PARTITIONS, TOPIC, Figures, broker  # noqa: E402

CARD = Timing(5000, 2000, 10_000_000)
EVENT = re.compile(r"([\d.]+):\s+block:block_rq_(\w+): \S+ (\w+) .*\(\) (\d+) \+ (\d+)")
EXTENT = re.compile(r"\s*\d+:\s*\d+\.\.\s*\d+:\s*(\d+)\.\.\s*(\d+)")
KINDS = {".journal": "journal write", ".log": "segment write"}


class Request(NamedTuple):
    """A stretch of the card's time, in seconds."""

    start: float
    kind: str
    length: int
    took: float


def extents(card: Card) -> list[tuple[int, int, str]]:
    """The first and last sector of each extent, and the kind of a write to it."""
    files = [str(path) for path in card.mount.rglob("*") if path.is_file()]
    command = ["filefrag", "-e", f"-b{SECTOR_BYTES}", *files]
    found, kind = [], ""
    listing = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    for line in listing.splitlines():
        if file := re.match(r"File size of (\S+)", line):
            kind = KINDS.get(Path(file[1]).suffix, "other write")
        elif extent := EXTENT.match(line):
            found.append((int(extent[1]), int(extent[2]), kind))
    return sorted(found)


@contextlib.contextmanager
def recording(card: Card, data: Path) -> Iterator[None]:
    device = card.mount.stat().st_dev
    command = ["perf", "record", "--quiet", "--all-cpus", f"--output={data}"]
    for event in ("issue", "complete"):
        command += ["-e", f"block:block_rq_{event}"]
        command += ["--filter", f"dev=={os.major(device) << 20 | os.minor(device)}"]
    with subprocess.Popen(command) as perf:
        time.sleep(0.5)
        try:
            yield
        finally:
            perf.send_signal(signal.SIGINT)


def requests(card: Card, data: Path) -> Iterator[Request]:
    """The card serves one request at a time: each begins when the previous one has ended."""
    known, ended = extents(card), 0.0
    issued: dict[object, float] = {}
    command = ["perf", "script", f"--input={data}", "--fields=trace:time,event,trace"]
    for event in EVENT.finditer(subprocess.check_output(command, text=True)):
        now, flags, sector, sectors = float(event[1]), event[3], int(event[4]), int(event[5])
        key = (sector, sectors) if sectors else flags
        if event[2] == "issue":
            issued[key] = now
        elif key in issued:
            start = max(issued.pop(key), ended)
            if ended and start > ended:
                yield Request(ended, "idle", 0, start - ended)
            first, last, kind = known[bisect.bisect(known, (sector + 1,)) - 1]
            kind = kind if first <= sector <= last else "other write"
            kind = "flush" if not sectors else "read" if flags.startswith("R") else kind
            yield Request(start, kind, sectors * SECTOR_BYTES, now - start)
            ended = now


def measure(options: argparse.Namespace) -> tuple[Figures, list[Request]]:
    settings = {"storage.commit.interval.ms": options.interval, "mqtt.rules": f"# -> {TOPIC}"}
    settings["storage.flash"] = "off" if options.rate else "on"
    compacted = {"cleanup.policy": "compact", "segment.bytes": 1 << 20}
    configs, keys = (compacted, 100) if options.compact else (None, 0)
    with (
        broker(settings, nodes=options.nodes, protocol=options.protocol, configs=configs) as system,
        tempfile.TemporaryDirectory() as name,
        contextlib.ExitStack() as stack,
    ):
        assert system.cluster and system.cluster.nodes[0].process
        card, data = system.cards[0], Path(name, "perf.data")
        system.fill(PARTITIONS * 3 // 2 if options.compact else FILL_MEGABYTES, keys=keys)
        if not options.rate:
            # Write-back then starts within the first second.
            system.load(HEADLINE, 20, requests=100, keys=keys)
        if options.disk == "throttle":
            stack.enter_context(throttled(card, system.cluster.nodes[0].process.pid, *THROTTLE))
        else:
            system.slow_down(CARD, PAUSES if options.disk == "pauses" else None)
        with recording(card, data):
            flags = {"rate": options.rate, "warm_up": 1, "keys": keys}
            figures = system.load(options.producers, options.seconds, **flags)
        return figures, list(requests(card, data))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--work", type=Path, required=True, help="a directory on a fast disk")
    add("--disk", choices=("card", "pauses", "throttle"), default="card")
    add("--protocol", choices=("kafka", "mqtt"), default="kafka")
    add("--nodes", type=int, default=1)
    add("--producers", type=int, default=HEADLINE)
    add("--rate", type=float, default=0, help="records/s; 0 sends after each acknowledgement")
    add("--seconds", type=float, default=10)
    add("--interval", default="auto", help="storage.commit.interval.ms")
    add("--compact", action="store_true", help="compaction starts about 12 s into the load")
    options = parser.parse_args()
    # Unwinds like Ctrl-C, so that the cards are unmounted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tempfile.tempdir = str(options.work.resolve())
    figures, traced = measure(options)
    by_kind: dict[str, list[Request]] = defaultdict(list)
    with (options.work / "trace.txt").open("w") as listing:
        for one in traced:
            by_kind[one.kind].append(one)
            start_ms, took_ms = (one.start - traced[0].start) * 1000, one.took * 1000
            print(f"{start_ms:.1f} {one.kind} {one.length >> 10}K {took_ms:.1f}", file=listing)
    total = sum(one.took for one in traced)
    rows = []
    for kind, ones in sorted(by_kind.items()):
        megabytes, took = sum(one.length for one in ones) / 1e6, sum(one.took for one in ones)
        rows.append([kind, *map(report.number, (len(ones), megabytes, 100 * took / total))])
    print(", ".join(f"{name} {report.number(value)}" for name, value in figures.items()))
    print(report.table(["Request", "Count", "MB", "% of the time"], rows))


if __name__ == "__main__":
    main()
