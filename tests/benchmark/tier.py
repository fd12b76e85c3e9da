#!/usr/bin/env python3
"""Uploads and remote reads against SeaweedFS on loopback. Called by ./tests/bench tier.

Prints the rate of a sequential read of evicted records beside a plain download of the same
objects, and the requests and the time of cold seeks.
"""

import argparse
import random
import re
import tempfile
import time
from pathlib import Path

from kafka.record.memory_records import MemoryRecords

from support import Broker, tiered, wait_until
from support.kafka import Connection, Record, batch
from support.s3 import NAME, Bucket, SeaweedFS, request

MEGABYTE = 1_000_000
BATCH_RECORDS = 200
SEEKS = 5


def fill(broker: Broker, topic: str, megabytes: int, is_random: bool) -> int:
    """Produces batches of 100 kB, each with its number as its timestamp; returns their count."""
    chance, count = random.Random(1), megabytes * 10

    def reading() -> bytes:
        return b'{"sensor":"press-%d","value":%.3f}' % (chance.randrange(99), chance.random())

    def value() -> bytes:
        return chance.randbytes(490) if is_random else b"".join(reading() for _ in range(14))

    # Blocks are compressed one by one, so batches that repeat rarely do not help zstd.
    pool = [[value() for _ in range(BATCH_RECORDS)] for _ in range(20)]
    with Connection(broker.bootstrap) as kafka:
        for number in range(count):
            records = (Record(None, one, number) for one in pool[number % len(pool)])
            kafka.produce(topic, 0, batch(records))
    return count


def read(broker: Broker, topic: str, end: int) -> int:
    """Fetches up to an offset without decoding records; returns the bytes."""
    position = total = 0
    with Connection(broker.bootstrap) as kafka:
        while position < end:
            data = kafka.fetch(topic, 0, position)
            batches, total = MemoryRecords(data), total + len(data)
            while (found := batches.next_batch()) is not None:
                position = found.base_offset + found.last_offset_delta + 1
    return total


def download(port: int, site: str) -> int:
    """Downloads the newest thousand objects of a site, one after the other; returns the bytes."""
    listing = request(port, "GET", f"/{NAME}/", {"list-type": "2", "prefix": f"{site}/logs/"})
    keys = re.findall(r"<Key>(.*?)</Key>", listing.body.decode())
    return sum(len(request(port, "GET", f"/{NAME}/{key}").body) for key in keys)


def measure(directory: Path, port: int, megabytes: int, site: str) -> list[str]:
    """One row of the table."""
    with Bucket(directory) as unused:
        settings = unused.settings | {"tier.endpoint": f"http://127.0.0.1:{port}"}
    with Broker(directory / site, settings | {"tier.site": site}) as broker:
        tiered.create(broker, "t", segment_bytes=8 << 20, retention_ms=-1)
        count = fill(broker, "t", megabytes, site == "random")
        end = (count - 170) * BATCH_RECORDS
        wait_until(lambda: tiered.offset(broker, "t", tiered.EARLIEST_LOCAL) > end, "eviction")
        began = time.monotonic()
        stored = download(port, site)
        plain = stored / (time.monotonic() - began)
        began, before = time.monotonic(), broker.metrics().total("sluice_tier_received_bytes_total")
        fetched = read(broker, "t", end)
        elapsed = time.monotonic() - began
        received = broker.metrics().total("sluice_tier_received_bytes_total") - before
        broker.stop()
        broker.start()
        wait_until(lambda: broker.metrics().total("sluice_tier_remote_bytes"), "the adoption")
        seeks = []
        for number in range(7, count - 170, (count - 170) // SEEKS):
            began, before = time.monotonic(), broker.metrics().total("sluice_tier_requests_total")
            assert tiered.offset(broker, "t", number) == number * BATCH_RECORDS
            requests = broker.metrics().total("sluice_tier_requests_total") - before
            seeks.append((requests, time.monotonic() - began))
    rates = [fetched / elapsed, received / elapsed, plain]
    requests, seconds = max(seeks)
    return [
        site,
        *(f"{rate / MEGABYTE:.0f}" for rate in rates),
        f"{requests:.0f} in {seconds * 1000:.0f} ms",
    ]


def measure_round(arguments: argparse.Namespace, site: str) -> list[str]:
    """A row, with a new bucket."""
    with (
        tempfile.TemporaryDirectory(dir=arguments.work) as directory,
        SeaweedFS(Path(directory) / "weed") as store,
    ):
        return measure(Path(directory), store.port, arguments.megabytes, site)


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=300, help="of each topic; at least 20")
    parser.add_argument("--work", type=Path, help="where to put the data")
    parser.add_argument("--rounds", type=int, default=3, help="the median round is shown")
    arguments = parser.parse_args()
    print("| Records | Fetched, MB/s | Compressed, MB/s | Plain download, MB/s | Longest seek |")
    print("|---|---|---|---|---|")
    for site in ("random", "json"):
        rows = [measure_round(arguments, site) for _ in range(arguments.rounds)]
        rows.sort(key=lambda row: float(row[2]) / float(row[3]))
        row = rows[len(rows) // 2]
        print(f"| {' | '.join(row)} |", flush=True)


if __name__ == "__main__":
    main()
