"""The durable rate of HTTP ingest beside that of MQTT with QoS 1: `./tests/bench http`.

Each connection has one record in flight. Prints a Markdown table with the medians over the rounds.
"""

import argparse
import json
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from support import Broker
from support.http_ingest import listen
from support.kafka import LATEST, Connection
from support.transforms import ROOT, go

PROTOCOLS = {"mqtt": "MQTT, QoS 1", "http": "HTTP", "http-idempotent": "HTTP, `Idempotency-Key`"}
COLUMNS = {
    "rate": "Records/s",
    "p50": "p50, ms",
    "p99": "p99, ms",
    "broker_us": "Broker's CPU per record, µs",
    "generator_percent": "Generator's CPU, % of a core",
    "peak_mb": "Peak RSS, MB",
}
# Above this share of its one core, the generator may be what limits the rate.
GENERATOR_PERCENT_MAX = 90


def broker_usage(broker: Broker) -> tuple[float, float]:
    """The CPU time of the process in seconds, and its peak resident memory in MB."""
    if broker.process is None:
        raise AssertionError("the broker was never started")
    directory = Path(f"/proc/{broker.process.pid}")
    fields = (directory / "stat").read_text().rsplit(")", 1)[1].split()
    peak_kib = int((directory / "status").read_text().split("VmHWM:")[1].split()[0])
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"), peak_kib * 1024 / 1e6


def children_cpu_seconds() -> float:
    """The CPU time of the child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(protocol: str, generator: Path, arguments: argparse.Namespace) -> dict[str, float]:
    """One run against a new broker with one shard and 130 MB."""
    with tempfile.TemporaryDirectory(dir=arguments.work) as directory:
        broker = Broker(Path(directory), {"mqtt.rules": "events/# -> events"})
        addresses = {"mqtt": f"{broker.host}:{broker.mqtt_port}"}
        address = addresses.get(protocol, listen(broker))
        with broker:
            broker.cli("topic", "create", "events")
            flags = f"-protocol {protocol} -leaders {address} -producers {arguments.connections}"
            flags += f" -size {arguments.size} -warm-up 0.5 -seconds {arguments.seconds}"
            began, cpu_before = time.monotonic(), children_cpu_seconds()
            figures: dict[str, float] = json.loads(
                subprocess.check_output([generator, *flags.split()])
            )
            busy = (children_cpu_seconds() - cpu_before) / (time.monotonic() - began)
            cpu_seconds, peak_mb = broker_usage(broker)
            with Connection(broker.bootstrap) as kafka:
                if (stored := kafka.offset("events", 0, LATEST)) != figures["records"]:
                    raise AssertionError(f"{stored} stored, {figures['records']} acknowledged")
    broker_us = cpu_seconds * 1e6 / stored
    return figures | {"broker_us": broker_us, "generator_percent": 100 * busy, "peak_mb": peak_mb}


def main() -> None:
    """Runs the protocols in turn in each round, so that all meet the same disk."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on the disk")
    parser.add_argument("--connections", type=int, default=200)
    parser.add_argument("--size", type=int, default=200, help="bytes of a value")
    parser.add_argument("--seconds", type=float, default=4)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    generator = arguments.work.resolve() / "load"
    go(ROOT / "tests/benchmark/card/load", "build", "-buildvcs=false", "-o", generator)
    runs: dict[str, list[dict[str, float]]] = {protocol: [] for protocol in PROTOCOLS}
    for protocol in [*PROTOCOLS] * arguments.rounds:
        runs[protocol].append(measure(protocol, generator, arguments))
        print(protocol, runs[protocol][-1], file=sys.stderr)
    medians = {
        protocol: {name: statistics.median(run[name] for run in rounds) for name in COLUMNS}
        for protocol, rounds in runs.items()
    }
    print(f"| {arguments.connections} connections | {' | '.join(COLUMNS.values())} | Of MQTT |")
    print("|---" * (len(COLUMNS) + 2) + "|")
    for protocol, row in medians.items():
        cells = [f"{value:,.0f}" if value >= 100 else f"{value:.1f}" for value in row.values()]
        share = row["rate"] / medians["mqtt"]["rate"]
        print(f"| {PROTOCOLS[protocol]} | {' | '.join(cells)} | {share:.2f} |")
    for protocol, row in medians.items():
        if row["generator_percent"] > GENERATOR_PERCENT_MAX:
            print(f"\nThe generator may have limited {PROTOCOLS[protocol]}: compare the CPU too.")


if __name__ == "__main__":
    main()
