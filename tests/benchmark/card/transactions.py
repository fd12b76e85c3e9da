#!/usr/bin/env python3
"""Transactions on the emulated SD card, beside Apache Kafka with a flush for every write.

Called by ./tests/bench transactions; needs root. The Java client runs consume-transform-produce
cycles with transaction version 2. With BASELINE, an older binary, producers and consumers without
transactions are compared with it.
"""

import argparse
import contextlib
import io
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

from disk import Card, Timing, mounted_card  # noqa: E402

from support import Broker  # noqa: E402
from support.cluster import Cluster  # noqa: E402
from support.kafka import Connection, Record, batch  # noqa: E402
from support.kafka_cluster import KafkaCluster  # noqa: E402
from support.transactions import Client, consume  # noqa: E402

TOPIC, PARTITIONS = "cycles", 10
FLUSHES_MAX, SPEEDUP_MIN = 3.2, 5
COMMITS = "sluice_storage_journal_commits_total"
PLAIN_BATCHES = 2000


@contextlib.contextmanager
def broker_on_card(kind: type[Cluster]) -> Iterator[tuple[Cluster, Card]]:
    with tempfile.TemporaryDirectory() as name, mounted_card(Path(name, "card")) as card:
        is_kafka = kind is KafkaCluster
        cluster = kind(Path(name), 1, {"log.flush.interval.messages": 1} if is_kafka else {})
        node = cluster.nodes[0]
        node.data_dir = card.mount / "data"
        node.settings["data.dir"] = str(node.data_dir)
        node.seeds = node.seeds if is_kafka else []
        # A cluster prints the logs of its nodes when it ends.
        with contextlib.redirect_stdout(io.StringIO()), cluster:
            cluster.create_topic(TOPIC, PARTITIONS)
            yield cluster, card


def cycles(kind: type[Cluster], timing: Timing, seconds: float) -> tuple[float, float]:
    """Cycles per second, and for Sluice journal flushes per cycle."""
    with broker_on_card(kind) as (cluster, card):
        source = Path(__file__).with_name("TransactionCycles.java")
        command = ["java", "-Xmx256m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
        command += ["-cp", f"{ROOT}/tests/.cache/java/libs/*", str(source)]
        command += [cluster.bootstrap, TOPIC, str(PARTITIONS)]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as load:

            def run(duration: float) -> tuple[int, float]:
                assert load.stdin and load.stdout
                print(duration, file=load.stdin, flush=True)
                count, elapsed = load.stdout.readline().split()
                return int(count), float(elapsed)

            def flushes() -> float:
                return 0 if kind is KafkaCluster else cluster.nodes[0].metrics().total(COMMITS)

            warm_up, _ = run(seconds / 2)
            card.slow_down(timing)
            warm_up += run(seconds / 5)[0]
            before = flushes()
            count, elapsed = run(seconds)
            flushed = flushes() - before
        with Client(cluster.bootstrap) as client:
            client.wait_until_stable(TOPIC)
            offset = client.stable_offset("cycles", TOPIC)
        stored = len(consume(cluster.bootstrap, TOPIC))
        if not stored == offset == warm_up + count:
            raise RuntimeError(f"{warm_up + count} commits, {stored} records, offset {offset}")
    return count / elapsed, flushed / count


def plain_cpu_ms(program: Path | None) -> float:
    """The broker's CPU time for a fixed number of produce and fetch requests."""
    records = batch([Record(None, bytes(200), time.time_ns() // 10**6)] * 10)
    with tempfile.TemporaryDirectory() as name:
        broker = Broker(Path(name))
        broker.program = program
        with broker, Connection(broker.bootstrap) as connection:
            assert broker.process
            broker.cli("topic", "create", TOPIC)
            threads = Path(f"/proc/{broker.process.pid}/task")

            def cpu_ns() -> int:
                return sum(int(one.read_text().split()[0]) for one in threads.glob("*/schedstat"))

            before = cpu_ns()
            for _ in range(PLAIN_BATCHES):
                connection.fetch(TOPIC, 0, connection.produce(TOPIC, 0, records))
            return (cpu_ns() - before) / 1e6


def verdict(is_met: bool) -> str:
    return "met" if is_met else "missed"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--card", default="5000,2000,10000000", help=",".join(Timing._fields))
    parser.add_argument("--rounds", type=int, default=3, help="figures are medians")
    options = parser.parse_args()
    timing = Timing(*map(int, options.card.split(",")))
    runs = [
        (*cycles(Cluster, timing, options.seconds), *cycles(KafkaCluster, timing, options.seconds))
        for _ in range(options.rounds)
    ]
    own, flushes, peer, _ = map(statistics.median, zip(*runs, strict=True))
    print("| | Sluice | Kafka with flush | Target |\n|---|---|---|---|")
    target = f"{FLUSHES_MAX} or fewer: {verdict(flushes <= FLUSHES_MAX)}"
    print(f"| Flushes per cycle | {flushes:.2f} | | {target} |")
    target = f"{SPEEDUP_MIN} times Kafka: {own / peer:.1f}, {verdict(own >= SPEEDUP_MIN * peer)}"
    print(f"| Cycles per second, {PARTITIONS} partitions | {own:.1f} | {peer:.1f} | {target} |")
    if baseline := os.environ.get("BASELINE"):
        rounds = [(plain_cpu_ms(None), plain_cpu_ms(Path(baseline))) for _ in range(3)]
        now, before = (statistics.median(column) for column in zip(*rounds, strict=True))
        print(f"\nCPU without transactions: {now:.0f} ms, and {before:.0f} ms with the baseline.")


if __name__ == "__main__":
    main()
