#!/usr/bin/env python3
"""Device bytes for each payload byte of MQTT sensors on flash, with a mirror.

Called by ./tests/bench wear; needs root. The kernel counts the bytes from the first reading to the
end of a clean stop, which includes all write-back. BASELINE alternates with SLUICE in each round.
"""

import argparse
import contextlib
import io
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import report  # noqa: E402
from disk import mounted_card  # noqa: E402

from support import Broker, sensors, wait_until  # noqa: E402
from support.kafka import Connection, Record, batch  # noqa: E402

# The devices, each with one reading a second, and the retain flag.
LOADS = ((1000, False), (100, False), (100, True))

# More than the journal holds, in batches that are small enough to pass through it.
FILLER_BATCHES, FILLER_BATCH_BYTES = 700, 50_000

# They bring a reading to about 93 bytes.
MORE_FIELDS = {"unit": "C", "state": "running"}


def grow_journal(broker: Broker) -> None:
    """A new journal still fills its files with zeros, and compresses nothing."""
    broker.cli("topic", "create", "filler", "-p", 1)
    with Connection(broker.bootstrap) as connection:
        for _ in range(FILLER_BATCHES):
            record = Record(None, os.urandom(FILLER_BATCH_BYTES), int(time.time() * 1000))
            connection.produce("filler", 0, batch([record]))


def measure(program: str | None, load: tuple[int, bool], seconds: float) -> tuple[float, float]:
    """Device bytes for each payload byte, and readings in each batch."""
    devices, retain = load
    with contextlib.ExitStack() as stack:
        stack.enter_context(contextlib.redirect_stdout(io.StringIO()))
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        centre = stack.enter_context(Broker(directory / "centre"))
        card = stack.enter_context(mounted_card(directory / "card"))
        settings = sensors.SETTINGS | {"storage.flash": "on", "data.dir": str(card.mount / "data")}
        edge = Broker(directory / "edge", settings, sensors.mirror_table(centre))
        edge.program = Path(program) if program else None
        stack.enter_context(edge)
        grow_journal(edge)
        # The first readings create the topics and their files.
        with sensors.Sensors([edge.mqtt_port], 1, retain, devices, own_addresses=True) as warm_up:
            time.sleep(2)
        edge.stop()
        edge.start()
        readings = sensors.Sensors([edge.mqtt_port], 1, retain, devices, own_addresses=True)
        readings.more_fields = MORE_FIELDS
        card.sync()
        before = card.written_bytes()
        with readings:
            time.sleep(seconds)
        sent = warm_up.sent + readings.sent
        wait_until(lambda: sensors.mirrored(centre) == sent, f"{sent} readings at the centre")
        batch_size = statistics.mean(sensors.batch_sizes(edge))
        edge.stop()
        card.sync()
        return (card.written_bytes() - before) / readings.payload_bytes, batch_size


def spread(values: tuple[float, ...]) -> str:
    """The median and the range."""
    median, low, high = map(report.number, (statistics.median(values), min(values), max(values)))
    return f"{median} ({low}–{high})"


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on a fast disk")
    parser.add_argument("--seconds", type=float, default=30, help="of each load")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    # Unwinds like Ctrl-C, so that the cards are unmounted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tempfile.tempdir = str(options.work.resolve())
    results: dict[str, list[tuple[float, float]]] = {}
    for _ in range(options.rounds):
        for load in LOADS:
            for program in dict.fromkeys([None, os.environ.get("BASELINE")]):
                name = f"{load[0]}{', retained' * load[1]}{', baseline' * bool(program)}"
                results.setdefault(name, []).append(measure(program, load, options.seconds))
    rows = [[name, *map(spread, zip(*rounds, strict=True))] for name, rounds in results.items()]
    print(report.table(["Readings/s", "Device bytes per payload byte", "Readings per batch"], rows))


if __name__ == "__main__":
    main()
