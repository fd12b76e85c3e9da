#!/usr/bin/env python3
"""Replaces one of three nodes under load. Called by ./tests/bench replace.

Fills a topic, wipes a node and starts it again. Prints the rate at which it is filled beside those
of writing and copying a file on the same disk, and the latency of a producer before and meanwhile.
"""

import argparse
import contextlib
import itertools
import json
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path

TESTS = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(TESTS), str(TESTS / "clients/python")]

from confluent_kafka import KafkaError, Message, Producer  # noqa: E402

from support.cluster import Cluster, Node  # noqa: E402
from support.history_workload import CLIENT_SETTINGS  # noqa: E402

PARTITIONS = 8
MEGABYTE = 1_000_000
RECORDS_PER_SECOND = 200


def write_rate(path: Path, blocks: Iterable[bytes]) -> float:
    """MB/s of one file that is flushed at its end. It is not left in the page cache."""
    started = time.monotonic()
    with path.open("wb", buffering=0) as file:
        written = sum(map(file.write, blocks))
        os.fsync(file.fileno())
        seconds = time.monotonic() - started
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return written / MEGABYTE / seconds


def disk_rates(directory: Path, megabytes: int) -> tuple[float, float]:
    """MB/s of writing a file, and of copying it: the nodes read from the same disk too."""
    plain, copy = directory / "plain", directory / "copy"
    written = write_rate(plain, itertools.repeat(os.urandom(MEGABYTE), megabytes))
    with plain.open("rb", buffering=0) as source:
        copied = write_rate(copy, iter(lambda: source.read(MEGABYTE), b""))
    plain.unlink()
    copy.unlink()
    return written, copied


def connect(cluster: Cluster) -> Producer:
    settings = {"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "linger.ms": 0}
    return Producer(CLIENT_SETTINGS | settings)


def fill(cluster: Cluster, megabytes: int) -> None:
    producer, value = connect(cluster), os.urandom(MEGABYTE // 10)
    for number in range(10 * megabytes):
        producer.produce("stored", value, partition=number % PARTITIONS)
        while len(producer) > 200:
            producer.poll(0.01)
    producer.flush()
    if sum(cluster.end_offset("stored", one) for one in range(PARTITIONS)) != 10 * megabytes:
        sys.exit("the topic was not filled")


def p99_ms(producer: Producer, is_done: Callable[[], bool]) -> float:
    """Produces at a fixed rate until `is_done`, which is asked five times a second."""
    latencies: list[float] = []

    def delivered(error: KafkaError | None, message: Message) -> None:
        if error:
            sys.exit(f"a record failed: {error}")
        latencies.append(message.latency() or 0)

    started, sent = time.monotonic(), 0
    while sent == 0 or sent % (RECORDS_PER_SECOND // 5) or not is_done():
        producer.produce("live", bytes(1024), partition=sent % PARTITIONS, on_delivery=delivered)
        sent += 1
        while (left := started + sent / RECORDS_PER_SECOND - time.monotonic()) > 0:
            producer.poll(min(left, 0.001))
    producer.flush()
    return 1000 * sorted(latencies)[len(latencies) * 99 // 100]


def for_seconds(seconds: float) -> Callable[[], bool]:
    end = time.monotonic() + seconds
    return lambda: time.monotonic() > end


def is_whole(node: Node) -> bool:
    report = json.loads(node.admin("GET", "/cluster")[1])
    return bool(report["health"]["healthy"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000, help="stored on each node")
    parser.add_argument("--throttle", type=int, default=50, help="MB/s of each sending node")
    parser.add_argument("--seconds", type=int, default=10, help="of the latency before")
    parser.add_argument("--work", help="directory for the nodes' data")
    options = parser.parse_args()
    settings = {"leader.replication.throttled.rate": options.throttle * MEGABYTE}
    with tempfile.TemporaryDirectory(dir=options.work) as name:
        written, copied = disk_rates(Path(name), min(options.megabytes, 2000))
        with contextlib.redirect_stdout(sys.stderr), Cluster(Path(name), 3, settings) as cluster:
            for topic in ("stored", "live"):
                cluster.create_topic(topic, PARTITIONS, configs={"retention.bytes": -1})
            fill(cluster, options.megabytes)
            producer, node = connect(cluster), cluster.nodes[2]
            p99_ms(producer, for_seconds(2))
            before = p99_ms(producer, for_seconds(options.seconds))
            node.kill()
            shutil.rmtree(node.data_dir)
            p99_ms(producer, for_seconds(2))
            started = time.monotonic()
            node.start()
            during = p99_ms(producer, lambda: is_whole(node))
            seconds = time.monotonic() - started
    rate = options.megabytes / seconds
    print("| Stored, MB | Seconds | MB/s | File write | File copy | p99 before / during, ms |")
    print("|---|---|---|---|---|---|")
    figures = f"{seconds:.1f} | {rate:.0f} | {written:.0f} | {copied:.0f}"
    print(f"| {options.megabytes} | {figures} | {before:.1f} / {during:.1f} |")


if __name__ == "__main__":
    main()
