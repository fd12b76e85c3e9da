"""Throughput and latency of transforms through a broker with one shard: `./tests/bench transforms`.

Prints a Markdown table with the median of each figure over the rounds.
"""

import argparse
import itertools
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from support import Broker, wait_until
from support.kafka import LATEST, Connection, Record, batch
from support.producers import produce, records_of
from support.transforms import BUILDS, ROOT, cargo, deploy, deploy_builtin

RECORD_BYTES = 200
BATCH_RECORDS = 2000
FIELDS = {"sensor": "boiler-17", "temperature": 71.5, "ssn": "078-05-1120", "site": "plant-3"}
PADDING = RECORD_BYTES - len(json.dumps(FIELDS | {"note": ""}))
VALUE = json.dumps(FIELDS | {"note": "x" * PADDING})
BUILTIN = "builtin"
PRODUCERS = 4
EVENT_BATCH_RECORDS = 500
FLOW = {"src_ip": "10.0.17.23", "src_port": 49152, "dest_ip": "192.0.2.80", "dest_port": 443}
ALERT = {"action": "allowed", "signature_id": 2013028, "severity": 2, "category": "Policy"}
COUNTERS = {"packets_sent": 12, "packets_received": 9, "bytes_sent": 1830, "bytes_received": 6211}
# About 1 kB in 50 members, like the alert of an intrusion detector.
EVENT = json.dumps(
    {"time": "2026-03-14T09:26:53.589793Z", "type": "alert", "protocol": "TCP", **FLOW}
    | {"alert": ALERT | {"signature": "Outbound request with an unusual user agent"}}
    | {"flows": [FLOW | COUNTERS] * 3, "tags": ["perimeter", "http", "outbound", "reviewed"]}
    | {"http": {"host": "updates.example.com", "url": "/v2/manifest?device=boiler-17"}}
    | {"user": {"name": "Ada", "email": "ada@example.com", "ssn": "078-05-1120"}},
    separators=(",", ":"),
)
# The payloads that `summary` and `deadband` are compared on, each with the path of its reading.
READINGS = {"200 B": (VALUE, "temperature"), "1 kB": (EVENT, "alert.severity")}
KEY_COUNTS = (16, 50_000)
READINGS_PER_SUMMARY = 10
INTERVAL_MS = 10_000


def deploy_guest(broker: Broker, name: str, guest: str | Path, flags: str) -> None:
    """Deploys a module, or the built-in redaction."""
    if guest == BUILTIN:
        deploy_builtin(broker, name, "redact", f"--var FIELDS=ssn {flags}")
    else:
        deploy(broker, name, guest, flags)


def drain_seconds(
    broker: Broker, guest: str | Path, records: int, backlog: str = "backlog", flags: str = ""
) -> tuple[float, float]:
    """The time and the broker's CPU time from `resume` until a backlog's last output commits."""
    name = f"{Path(guest).stem}-{time.monotonic_ns()}"
    broker.cli("topic", "create", f"{name}-gate")
    # Deployed on an empty topic first, so that it can be paused before it gets the backlog.
    deploy_guest(broker, name, guest, f"{flags} -i {name}-gate -o {name}")
    broker.cli("transform", "pause", name)
    deploy_guest(broker, name, guest, f"{flags} -i {backlog} -o {name} --from-offset start")
    with Connection(broker.bootstrap) as connection:
        started, cpu_before = time.perf_counter(), cpu_seconds(broker)
        broker.admin("POST", f"/transforms/{name}/resume")
        while connection.offset(name, 0, LATEST) < records:
            time.sleep(0.005)
        seconds = time.perf_counter() - started, cpu_seconds(broker) - cpu_before
    broker.cli("transform", "delete", name)
    broker.cli("topic", "delete", name, f"{name}-gate")
    return seconds


def records_per_second(broker: Broker, guest: str, records: int) -> float:
    """The rate at which a transform drains the topic `backlog`."""
    return records / drain_seconds(broker, guest, records)[0]


def ingest_per_second(broker: Broker, batches: int) -> float:
    """Acknowledged records through the built-in redaction, from producers with one batch each."""
    name, full = f"ingest-{time.monotonic_ns()}", batch(records_of([VALUE] * BATCH_RECORDS))
    broker.cli("topic", "create", name)
    deploy_guest(broker, name, BUILTIN, f"-i {name} --on ingest")

    def send(producer: int) -> None:
        with Connection(broker.bootstrap) as connection:
            for _ in range(producer, batches, PRODUCERS):
                connection.produce(name, 0, full)

    with ThreadPoolExecutor(PRODUCERS) as producers:
        started = time.perf_counter()
        list(producers.map(send, range(PRODUCERS)))
        seconds = time.perf_counter() - started
    broker.cli("transform", "delete", name)
    broker.cli("topic", "delete", name)
    return batches * BATCH_RECORDS / seconds


def native_records_per_second(guest: str) -> float:
    """The same function in a native program, without a broker."""
    return float(subprocess.check_output([BUILDS / "release/native", guest, VALUE]))


def latencies_us(broker: Broker, topics: list[str], count: int) -> list[list[float]]:
    """Round trips of lone records with acks=all. The topics take turns, so that noise hits all."""
    lone, samples = batch(records_of([VALUE])), [list[float]() for _ in topics]
    with Connection(broker.bootstrap) as connection:
        for _ in range(count):
            for topic, times in zip(topics, samples, strict=True):
                started = time.perf_counter()
                connection.produce(topic, 0, lone)
                times.append((time.perf_counter() - started) * 1e6)
    return samples


def added_us(broker: Broker, count: int) -> float:
    """The median difference between a topic with redaction on ingest and one without."""
    plain, redacted = latencies_us(broker, ["plain", "redacted"], count)
    return statistics.median(after - before for before, after in zip(plain, redacted, strict=True))


def p99_ratio(broker: Broker, count: int) -> float:
    """The 99th percentile of another topic while a module loops, over that without."""

    def p99() -> float:
        return statistics.quantiles(latencies_us(broker, ["plain"], count)[0], n=100)[98]

    calm = p99()
    deploy(broker, "hostile", "probe", "-i loops -o nowhere --from-offset start")
    busy = "sluice_transform_busy_microseconds_total"
    wait_until(lambda: broker.metrics().total(busy, transform="hostile") > 10_000, "the loop")
    loaded = p99()
    broker.cli("transform", "delete", "hostile")
    return loaded / calm


def builtin_cells(broker: Broker, batches: int) -> dict[str, Callable[[], float]]:
    """The cells that need no compiler."""

    def between_topics() -> float:
        return records_per_second(broker, BUILTIN, batches * BATCH_RECORDS)

    return {
        "Built-in redaction, records/s": between_topics,
        "Built-in redaction on ingest, records/s": lambda: ingest_per_second(broker, batches),
    }


def cpu_seconds(broker: Broker) -> float:
    """The CPU time of the broker so far."""
    assert broker.process is not None
    # The id of a process's CPU clock, as clock_getcpuclockid(3) computes it on Linux.
    return time.clock_gettime(~broker.process.pid << 3 | 2)


def store_readings(broker: Broker, topic: str, value: str, key_count: int, intervals: int) -> int:
    """Stores past intervals in which each key has ten readings; returns their number."""
    broker.cli("topic", "create", topic)
    per_interval, payload = key_count * READINGS_PER_SUMMARY, value.encode()
    count = per_interval * intervals
    start_ms = (int(time.time() * 1000) // INTERVAL_MS - intervals - 1) * INTERVAL_MS

    def reading(number: int) -> Record:
        key = f"plant/sensor-{number % key_count:05}".encode()
        return Record(key, payload, start_ms + number * INTERVAL_MS // per_interval)

    with Connection(broker.bootstrap) as connection:
        for first in range(0, count, EVENT_BATCH_RECORDS):
            numbers = range(first, min(first + EVENT_BATCH_RECORDS, count))
            connection.produce(topic, 0, batch(map(reading, numbers)))
    return count


def cpu_us_per_reading(broker: Broker, builtin: str, flags: str, topic: str, count: int) -> float:
    """The broker's CPU time for a backlog, until the last output is committed."""
    name, is_summary = f"{builtin}-{time.monotonic_ns()}", builtin == "summary"
    # The readings never change, so `deadband` writes next to nothing.
    outputs = count // READINGS_PER_SUMMARY if is_summary else 1
    before = cpu_seconds(broker)
    flags += f" -i {topic} -o {name} --from-offset start --memory 24Mi"
    deploy_builtin(broker, name, builtin, flags)
    while True:
        rows = broker.admin_json("/transforms")["transforms"]
        [row] = (row for row in rows if row["name"] == name)
        if row["read_records"] >= count and row["written_records"] >= outputs:
            break
        time.sleep(0.1)
    seconds = cpu_seconds(broker) - before
    if is_summary and row["written_records"] != outputs:
        raise RuntimeError(f"intervals of {topic} were closed early")
    broker.cli("transform", "delete", name)
    broker.cli("topic", "delete", name)
    return seconds * 1e6 / count


def summary_cells(broker: Broker, records: int) -> dict[str, Callable[[], float]]:
    """`summary` beside `deadband`, on about this many readings, but at least one interval."""
    cells: dict[str, Callable[[], float]] = {}
    for (size, (value, path)), key_count in itertools.product(READINGS.items(), KEY_COUNTS):
        topic = f"readings-{len(value)}-{key_count}"
        intervals = max(1, records // (key_count * READINGS_PER_SUMMARY))
        count = store_readings(broker, topic, value, key_count, intervals)
        for builtin, flags in [
            ("deadband", f"--var DEADBAND=1 --var FIELD={path} --var HEARTBEAT=7d"),
            ("summary", f"--var INTERVAL={INTERVAL_MS}ms --var FIELDS={path}"),
        ]:
            title = f"`{builtin}` on {size} with {key_count:,} keys, µs of CPU per reading"
            cells[title] = partial(cpu_us_per_reading, broker, builtin, flags, topic, count)
    return cells


def module_cells(broker: Broker, records: int, requests: int) -> dict[str, Callable[[], float]]:
    """Builds the modules and prepares their topics."""
    cargo(ROOT / "tests/rust/guests", "build", "--quiet", "--release", "--bin", "native")
    broker.cli("topic", "create", "plain", "redacted", "loops")
    produce(broker, "loops", ["loop"] * 1000)
    deploy(broker, "ingest", "redact", "-i redacted --on ingest")
    return {
        "Identity, records/s": lambda: records_per_second(broker, "identity", records),
        "Identity natively, records/s": lambda: native_records_per_second("identity"),
        "Redaction, records/s": lambda: records_per_second(broker, "redact", records),
        "Redaction natively, records/s": lambda: native_records_per_second("redact"),
        "Added by redaction on ingest, µs": lambda: added_us(broker, requests),
        "p99 beside a looping module, ratio": lambda: p99_ratio(broker, requests),
    }


def main() -> None:
    """Runs all cells."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--batches", type=int, default=500, help="of 2,000 records, in the backlog")
    parser.add_argument("--requests", type=int, default=3000, help="for each latency")
    parser.add_argument("--work", type=Path, help="directory for the broker's data")
    parser.add_argument("--builtin-only", action="store_true", help="build and run no module")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(dir=options.work) as work,
        Broker(Path(work)) as broker,
        Broker(Path(work) / "summaries") as second,
    ):
        broker.cli("topic", "create", "backlog")
        for _ in range(options.batches):
            produce(broker, "backlog", [VALUE] * BATCH_RECORDS)
        cells = builtin_cells(broker, options.batches)
        # Beside the modules, the memory for transforms would not hold 24 MiB.
        cells |= summary_cells(second, options.batches * BATCH_RECORDS // 2)
        if not options.builtin_only:
            cells |= module_cells(broker, options.batches * BATCH_RECORDS, options.requests)
        print("| Figure | Median | Least | Most |\n|---|---|---|---|")
        for title, measure in cells.items():
            values = [measure() for _ in range(options.rounds)]
            figures = (statistics.median(values), min(values), max(values))
            shown = [f"{one:,.0f}" if one >= 10 else f"{one:.2f}" for one in figures]
            print(f"| {title} | {' | '.join(shown)} |", flush=True)


if __name__ == "__main__":
    main()
