#!/usr/bin/env python3
"""What packed segments save and cost, each beside a broker with storage.pack = "off".

Called by ./tests/bench pack. The cells `written` and `latency` run on the emulated card and need
root. Prints a Markdown table.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

from disk import UNLIMITED, Timing, mounted_card  # noqa: E402

from support import Broker, wait_until  # noqa: E402
from support.cluster import BATCH_PREFIX  # noqa: E402
from support.kafka import EARLIEST, LATEST, Connection, Record, batch  # noqa: E402
from support.readings import readings, send  # noqa: E402

TOPIC = "sensors"
CARD = Timing(5000, 2000, 10_000_000)
# What one reading takes in a segment, roughly.
BATCH_BYTES = 180
MEBIBYTE = 1 << 20
PACKED = "sluice_storage_packed_original_bytes"
# What is measured, its value without and with packing, and the target for their ratio.
Row = tuple[str, float, float, str]


def create_topic(broker: Broker, segment_bytes: int) -> None:
    broker.cli("topic", "create", TOPIC, "-p", 1, "-c", f"segment.bytes={segment_bytes}")


def wait_until_packed(broker: Broker) -> None:
    wait_until(lambda: len(list(broker.data_dir.glob(f"logs/{TOPIC}-*/*.log"))) <= 1, "packing")


def fill(broker: Broker, mebibytes: int) -> None:
    """Stores many readings quickly, in batches of 500."""
    now, values = int(time.time() * 1000), list(readings(10_000))
    records = [Record(None, value, now) for value in values]
    batches = [batch(records[first : first + 500]) for first in range(0, len(records), 500)]
    with Connection(broker.bootstrap) as connection:
        for _ in range(mebibytes * MEBIBYTE // sum(map(len, batches)) + 1):
            for one in batches:
                connection.produce(TOPIC, 0, one)


def capacity(directory: Path, scale: float) -> Row:
    limit = int(8 * MEBIBYTE * scale)
    kept = []
    for mode, times in (("off", 2), ("auto", 14)):
        settings = {"storage.pack": mode, "storage.bytes.max": limit}
        with Broker(directory / mode, settings) as broker:
            create_topic(broker, 16 * MEBIBYTE)
            send(broker.bootstrap, TOPIC, readings(times * limit // BATCH_BYTES))
            with Connection(broker.bootstrap) as connection:
                start, end = (connection.offset(TOPIC, 0, which) for which in (EARLIEST, LATEST))
            if start == 0:
                print(f"{mode}: the limit was not reached, so more would fit", file=sys.stderr)
            kept.append(end - start)
    return f"single readings kept in {limit / MEBIBYTE:g} MiB", kept[0], kept[1], ">= 7"


def written(directory: Path, scale: float) -> Row:
    found = []
    with mounted_card(directory) as card:
        for mode in ("off", "always"):
            settings = {"storage.pack": mode, "data.dir": str(card.mount / mode)}
            with Broker(directory / mode, settings) as broker:
                broker.data_dir = card.mount / mode
                create_topic(broker, 4 * MEBIBYTE)
                # The files of the journal are filled with zeros before their first use.
                fill(broker, 40)
                if mode == "always":
                    wait_until_packed(broker)
                card.slow_down(CARD)
                before = card.written_bytes()
                send(broker.bootstrap, TOPIC, readings(int(100_000 * scale)))
                if mode == "always":
                    wait_until_packed(broker)
                card.slow_down(UNLIMITED)
                found.append((card.written_bytes() - before) / MEBIBYTE)
    return "MiB written to the card", found[0], found[1], "<= 1.1"


def latency(directory: Path, scale: float) -> Row:
    found = []
    with mounted_card(directory) as card:
        broker = Broker(directory, {"storage.pack": "off", "data.dir": str(card.mount / "data")})
        with broker:
            create_topic(broker, 4 * MEBIBYTE)
            fill(broker, int(120 * scale))
            broker.stop()
        card.slow_down(CARD)
        for mode in ("off", "always"):
            broker.settings["storage.pack"] = mode
            with broker:
                latencies = send(broker.bootstrap, TOPIC, readings(int(4000 * scale)), rate=500)
                found.append(statistics.quantiles(latencies, n=100)[-1] * 1000)
                packed = broker.metrics().total(PACKED) / MEBIBYTE
                broker.stop()
    return f"p99 in ms on the card, while {packed:.0f} MiB are packed", found[0], found[1], "<= 1.5"


def read(directory: Path, scale: float) -> Row:
    with Broker(directory, {"storage.pack": "always"}) as broker:
        create_topic(broker, 16 * MEBIBYTE)
        fill(broker, int(200 * scale))
        wait_until_packed(broker)
        files = sorted(broker.data_dir.glob(f"logs/{TOPIC}-*/*.pack"))
        size = broker.metrics().total(PACKED)
        started = time.monotonic()
        subprocess.run(["zstd", "-dcq", *files], stdout=subprocess.DEVNULL, check=True)
        tool = size / (time.monotonic() - started) / MEBIBYTE
        with Connection(broker.bootstrap) as connection:
            started, offset, total = time.monotonic(), 0, 0
            while total < size - MEBIBYTE:
                fetched, position = connection.fetch(TOPIC, 0, offset), 0
                while position < len(fetched):
                    base_offset, length = BATCH_PREFIX.unpack_from(fetched, position)
                    position += BATCH_PREFIX.size + length
                offset, total = base_offset + 500, total + len(fetched)
            fetches = total / (time.monotonic() - started) / MEBIBYTE
    return "MiB/s of the zstd tool, and of one consumer", tool, fetches, ">= 0.7"


CELLS: dict[str, Callable[[Path, float], Row]] = {
    cell.__name__: cell for cell in (capacity, written, latency, read)
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on a fast disk")
    parser.add_argument("--cells", default=",".join(CELLS), help="default: %(default)s")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the amount of data")
    parser.add_argument("--rounds", type=int, default=3, help="figures are medians")
    options = parser.parse_args()
    if unknown := set(options.cells.split(",")) - set(CELLS):
        parser.error(f"unknown cells {sorted(unknown)}; there are {', '.join(CELLS)}")
    print("| What | Without | Packed | Ratio | Target |\n|---|---|---|---|---|")
    for name in options.cells.split(","):
        rows = []
        for _ in range(options.rounds):
            with tempfile.TemporaryDirectory(dir=options.work) as directory:
                rows.append(CELLS[name](Path(directory).resolve(), options.scale))
        rows.sort(key=lambda row: row[2] / row[1])
        what, without, packed, target = rows[len(rows) // 2]
        ratio = packed / without
        print(f"| {what} | {without:,.1f} | {packed:,.1f} | {ratio:.2f} | {target} |", flush=True)


if __name__ == "__main__":
    main()
