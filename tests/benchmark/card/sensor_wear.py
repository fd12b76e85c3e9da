#!/usr/bin/env python3
"""Device bytes for each payload byte of MQTT sensors on flash, with a mirror.

Called by ./tests/bench wear; needs root. The kernel counts the bytes in the steady state. BASELINE
alternates with SLUICE in each round.
"""

import argparse
import contextlib
import io
import operator
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

from confluent_kafka import Producer

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import report  # noqa: E402
from disk import mounted_card  # noqa: E402

from support import Broker, sensors, wait_until  # noqa: E402

# The devices, each with one reading a second, the retain flag and the topic's `compression.type`.
LOADS = {
    "1000": (1000, False, "producer"),
    "1000-gzip": (1000, False, "gzip"),
    "100": (100, False, "producer"),
    "100-retained": (100, True, "producer"),
}
WARM_UP_SECONDS = 10

# More than the journal holds, in batches that are small enough to pass through it.
FILLER_BATCHES, FILLER_BATCH_BYTES = 700, 50_000

# They bring a reading to about 93 bytes.
MORE_FIELDS = {"unit": "C", "state": "running"}


def grow_journal(broker: Broker) -> None:
    """A new journal still fills its files with zeros, and compresses nothing."""
    broker.cli("topic", "create", "filler", "-p", 1)
    producer = Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 0})
    for _ in range(FILLER_BATCHES):
        producer.produce("filler", os.urandom(FILLER_BATCH_BYTES))
        producer.flush()


def measure(program: str | None, load: str, seconds: float) -> tuple[float, float, float]:
    """Device bytes for each payload byte, the journal's part of them, and flushes a second."""
    devices, retain, codec = LOADS[load]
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
        edge.cli("topic", "create", sensors.TOPIC, "-c", f"compression.type={codec}")
        readings = sensors.Sensors([edge.mqtt_port], 1, retain, devices)
        readings.more_fields = MORE_FIELDS

        def counters() -> list[float]:
            journal_bytes = edge.metrics().total("sluice_storage_journal_bytes_total")
            return [readings.payload_bytes, card.written_bytes(), journal_bytes, card.flushes()]

        with readings:
            time.sleep(WARM_UP_SECONDS)
            card.sync()
            before = counters()
            time.sleep(seconds)
            card.sync()
            payload, device, journal, flushes = map(operator.sub, counters(), before, strict=True)
        wait_until(lambda: sensors.mirrored(centre) == readings.sent, "all readings at the centre")
        return device / payload, journal / payload, flushes / seconds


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
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    options = parser.parse_args()
    # Unwinds like Ctrl-C, so that the cards are unmounted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tempfile.tempdir = str(options.work.resolve())
    results: dict[str, list[tuple[float, float, float]]] = {}
    for _ in range(options.rounds):
        for load in options.loads:
            for program in dict.fromkeys([None, os.environ.get("BASELINE")]):
                name = load + (", baseline" if program else "")
                results.setdefault(name, []).append(measure(program, load, options.seconds))
    rows = [[name, *map(spread, zip(*rounds, strict=True))] for name, rounds in results.items()]
    titles = ["Readings/s", "Device bytes per payload byte", "In the journal", "Flushes/s"]
    print(report.table(titles, rows))


if __name__ == "__main__":
    main()
