"""The CPU time of `sluice consume --output csv` beside that of `kcat -J`: `./tests/bench export`.

Both print the same JSON readings from one broker into a file. With BASELINE, that binary's command
runs in turn with them. Prints a Markdown table with the medians over the rounds.
"""

import argparse
import json
import os
import resource
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from support import Broker, binary, environment
from support.producers import produce

TOPIC = "readings"
BATCH_RECORDS = 2000
PEER = "`kcat -J`"


def reading(number: int) -> str:
    """About 190 B in twelve columns."""
    members = {
        "sensor": f"boiler-{number % 100}",
        "time": "2026-03-14T09:26:53Z",
        "temperature": 60 + number % 200 / 8,
        "humidity": number % 100,
        "running": number % 7 > 0,
        "motor": {"rpm": 1400 + number % 90, "current": 3.25},
        "vibration": [1.5, 2.5, 3.5],
        "site": "plant 3",
        "battery": 97,
    }
    return json.dumps(members, separators=(",", ":"))


def children_cpu_seconds() -> float:
    """The CPU time of the child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run(command: list[str], file: Path, records: int) -> tuple[float, float]:
    """The rows per second of a command, and its CPU time for each in µs."""
    with file.open("w+b") as output:
        started, cpu_before = time.perf_counter(), children_cpu_seconds()
        subprocess.run(command, stdout=output, env=environment(), check=True)
        seconds, cpu_seconds = time.perf_counter() - started, children_cpu_seconds() - cpu_before
        output.seek(0)
        if (line_count := sum(1 for _ in output)) < records:
            raise RuntimeError(f"{command[0]} printed {line_count} of {records} records")
    return records / seconds, cpu_seconds * 1e6 / records


def commands(broker: Broker) -> dict[str, list[str]]:
    """The commands that are compared, by their titles."""
    export = ["consume", TOPIC, "--brokers", broker.bootstrap, "--output", "csv"]
    found = {
        PEER: ["kcat", "-C", "-b", broker.bootstrap, "-t", TOPIC, "-e", "-q", "-J"],
        "CSV export": [str(binary()), *export],
    }
    if baseline := os.environ.get("BASELINE"):
        found["CSV export, baseline"] = [str(Path(baseline).resolve()), *export]
    return found


def main() -> None:
    """Runs the rounds and prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--records", type=int, default=300_000)
    parser.add_argument("--work", type=Path, help="directory for the data")
    options = parser.parse_args()
    results: dict[str, list[tuple[float, float]]] = {}
    with tempfile.TemporaryDirectory(dir=options.work) as work, Broker(Path(work)) as broker:
        broker.cli("topic", "create", TOPIC)
        for first in range(0, options.records, BATCH_RECORDS):
            numbers = range(first, min(first + BATCH_RECORDS, options.records))
            produce(broker, TOPIC, map(reading, numbers), key=b"plant/boiler")
        for _ in range(options.rounds):
            for title, command in commands(broker).items():
                result = run(command, Path(work) / "output", options.records)
                results.setdefault(title, []).append(result)
    print(f"| On JSON of {len(reading(0))} B | Rows/s | CPU, µs/row | Range | Of kcat |")
    print("|---|---|---|---|---|")
    peer = statistics.median(cpu for _, cpu in results[PEER])
    for title, rounds in results.items():
        rates, values = zip(*rounds, strict=True)
        rate, cpu = statistics.median(rates), statistics.median(values)
        spread = f"{min(values):,.1f} to {max(values):,.1f}"
        print(f"| {title} | {rate:,.0f} | {cpu:,.1f} | {spread} | {cpu / peer:.1f} |")


if __name__ == "__main__":
    main()
