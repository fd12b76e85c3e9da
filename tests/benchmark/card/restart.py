#!/usr/bin/env python3
"""The start of a gateway on the emulated card: its time, and the bytes that it reads and writes.

Called by ./tests/bench restart; needs root. The control reads one file of the journal without a
broker, which is the most that a start after a clean stop should search. BASELINE alternates with
SLUICE, each on a store of its own.
"""

import argparse
import contextlib
import os
import random
import signal
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import report  # noqa: E402
from disk import UNLIMITED, Card, Timing, mounted_card, run  # noqa: E402
from sensor_wear import spread  # noqa: E402

from support import Broker  # noqa: E402
from support.kafka import Connection, Record, batch  # noqa: E402

CARD = Timing(5000, 2000, 10_000_000)
TOPIC = "readings"
# Small enough for the journal.
VALUE_BYTES = 50_000
QUIET_SECONDS = 0.3
# The title, the megabytes that are stored before the rounds, and how each round ends the broker.
CELLS = [
    ("A new store, after a clean stop", 0, Broker.stop),
    ("A journal that has wrapped, after a clean stop", 36, Broker.stop),
    ("The same after a kill", 0, Broker.kill),
]
COLUMNS = ["Start", "Program", "Serves, s", "First acknowledgement, s", "Read, MB", "Written, MB"]


def produce(broker: Broker, count: int, value_bytes: int) -> None:
    with Connection(broker.bootstrap) as connection:
        for _ in range(count):
            record = Record(None, random.randbytes(value_bytes), time.time_ns() // 1_000_000)
            connection.produce(TOPIC, 0, batch([record]))


def wait_until_quiet(card: Card) -> None:
    """Lets a broker finish the work that its start has left to the background."""
    before = None
    while before != (before := card.written_bytes()):
        time.sleep(QUIET_SECONDS)


def evict(card: Card) -> None:
    """Takes the card's files out of the page cache, as a reboot does."""
    card.sync()
    for path in card.mount.rglob("*"):
        if path.is_file():
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def measure_start(card: Card, broker: Broker) -> tuple[float, ...]:
    """The figures of COLUMNS. The broker is left running."""
    evict(card)
    card.set_timing(CARD)
    read, written, started = card.read_bytes(), card.written_bytes(), time.monotonic()
    broker.start()
    serves = time.monotonic() - started
    produce(broker, 1, 100)
    acknowledges = time.monotonic() - started
    card.set_timing(UNLIMITED)
    wait_until_quiet(card)
    read, written = card.read_bytes() - read, card.written_bytes() - written
    return serves, acknowledges, read / 1e6, written / 1e6


def measure_control(card: Card, broker: Broker) -> list[str]:
    """The row of the bare reader."""
    card.slow_down(CARD)
    read, started = card.read_bytes(), time.monotonic()
    file = Path(str(broker.settings["data.dir"]), "journal/shard-000/ring-0000.journal")
    run("dd", f"if={file}", "of=/dev/null", "bs=1M", "iflag=direct", "status=none")
    seconds, megabytes = time.monotonic() - started, (card.read_bytes() - read) / 1e6
    card.set_timing(UNLIMITED)
    title = "Control: reading one file of the journal"
    return [title, "dd", report.number(seconds), "", report.number(megabytes), ""]


def create_gateways(stack: contextlib.ExitStack, directory: Path, card: Card) -> dict[str, Broker]:
    programs: dict[str, Path | None] = {"Sluice": None}
    if baseline := os.environ.get("BASELINE"):
        programs["Baseline"] = Path(baseline)
    gateways = {}
    for name, program in programs.items():
        settings = {"data.dir": str(card.mount / name), "storage.flash": "on"}
        gateway = gateways[name] = Broker(directory / name, settings)
        gateway.program = program
        stack.enter_context(gateway).cli("topic", "create", TOPIC)
    return gateways


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on a fast disk")
    parser.add_argument("--rounds", type=int, default=3, help="figures are medians")
    options = parser.parse_args()
    # Unwinds like Ctrl-C, so that the card is unmounted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rows = []
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(dir=options.work.resolve()))
        card = stack.enter_context(mounted_card(Path(directory, "card")))
        gateways = create_gateways(stack, Path(directory), card)
        for title, megabytes, end in CELLS:
            for gateway in gateways.values():
                if not gateway.is_running():
                    gateway.start()
                produce(gateway, megabytes * 1_000_000 // VALUE_BYTES, VALUE_BYTES)
                wait_until_quiet(card)
                end(gateway)
            figures: dict[str, list[tuple[float, ...]]] = {name: [] for name in gateways}
            for name in [*gateways] * options.rounds:
                figures[name].append(measure_start(card, gateways[name]))
                end(gateways[name])
            for name, rounds in figures.items():
                rows.append([title, name, *map(spread, zip(*rounds, strict=True))])
        rows.append(measure_control(card, gateways["Sluice"]))
    print(report.table(COLUMNS, rows))


if __name__ == "__main__":
    main()
