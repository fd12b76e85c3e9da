"""Each shard's share of the CPU time under full load: `./tests/bench shards`.

Shares need no core for each shard. The speed-up is calculated from them: the time of all
shards divided by that of the busiest.
"""

import argparse
import contextlib
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from support import Broker, wait_until
from support.http_ingest import listen
from support.kafka import LATEST, Connection
from support.transforms import ROOT, go

# The protocol and further flags of the generator.
CELLS = {
    "kafka": ("kafka", "-batch 16 -consumers own"),
    "mqtt": ("mqtt", "-consumers own"),
    "mqtt-shared": ("mqtt", "-consumers shared"),
    "mqtt-retained": ("mqtt", "-consumers own -retain"),
    "mqtt-qos2": ("mqtt", "-consumers own -qos2"),
    "http": ("http", ""),
    "http-idempotent": ("http-idempotent", ""),
    "mirror": ("kafka", "-batch 16"),
}
WARM_UP_SECONDS = 0.7
IDLE_NANOSECONDS = 3_000_000
PRODUCED = "sluice_produced_records_total"


def thread_times(broker: Broker) -> Counter[str]:
    """Nanoseconds of CPU time by the name of the thread."""
    if broker.process is None:
        raise AssertionError("the broker was never started")
    times: Counter[str] = Counter()
    for task in Path(f"/proc/{broker.process.pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name = (task / "comm").read_text().strip()
            times[name] += int((task / "schedstat").read_text().split()[0])
    return times


def wait_until_idle(broker: Broker) -> None:
    """Each shard of a new data directory first fills its journal with zeros."""

    def is_idle() -> bool:
        before = thread_times(broker)
        time.sleep(0.1)
        return (thread_times(broker) - before).total() < IDLE_NANOSECONDS

    wait_until(is_idle, "the journals")


def has_records(broker: Broker) -> bool:
    """Whether the load has begun."""
    with Connection(broker.bootstrap) as connection:
        return bool(connection.offset("events", 0, LATEST) > 0)


def load(broker: Broker, address: str, cell: str, options: argparse.Namespace) -> Counter[str]:
    """Runs the generator, and returns the CPU times after a warm-up."""
    protocol, flags = CELLS[cell]
    flags += f" -protocol {protocol} -leaders {','.join([address] * options.partitions)}"
    flags += f" -producers {options.connections} -seconds {WARM_UP_SECONDS + options.seconds + 0.3}"
    command = [options.work.resolve() / "load", *flags.split()]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as generator:
        # Not by scrapes, which would slow the connections down.
        wait_until(lambda: has_records(broker) or generator.poll(), "the first record")
        time.sleep(WARM_UP_SECONDS)
        before = thread_times(broker)
        time.sleep(options.seconds)
        times = thread_times(broker) - before
        figures = json.loads(generator.communicate()[0])
    print(cell, figures, file=sys.stderr)
    if figures.get("consumed") == 0:
        raise AssertionError("the consumers got nothing")
    return times


def drain(broker: Broker, directory: Path, partitions: int) -> Counter[str]:
    """Adds a mirror, and returns the CPU times until the centre has all records."""
    records = broker.metrics().total(PRODUCED)
    with Broker(directory, {"memory": "1G", "num.partitions": partitions}) as centre:
        broker.stop()
        broker.tables = f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\n'
        broker.tables += 'topics = ["events"]\n'
        broker.start()
        before = thread_times(broker)
        wait_until(lambda: centre.metrics().total(PRODUCED) >= records, "the mirror")
        return thread_times(broker) - before


def measure(cell: str, options: argparse.Namespace) -> tuple[float, float, list[float]]:
    """The busiest shard against the mean, the speed-up, and each shard's percentage."""
    settings = {"shards": options.shards, "memory": f"{130 * options.shards}M"}
    with tempfile.TemporaryDirectory(dir=options.work) as directory:
        broker = Broker(Path(directory), settings | {"mqtt.rules": "events/# -> events"})
        addresses = {"kafka": broker.bootstrap, "mqtt": f"{broker.host}:{broker.mqtt_port}"}
        address = addresses.get(CELLS[cell][0], listen(broker))
        with broker:
            broker.cli("topic", "create", "events", "--partitions", options.partitions)
            wait_until_idle(broker)
            times = load(broker, address, cell, options)
            if cell == "mirror":
                times = drain(broker, Path(directory, "centre"), options.partitions)
    shards = [times[f"shard-{number}"] for number in range(options.shards)]
    shares = [100 * one / sum(shards) for one in shards]
    return max(shares) / statistics.mean(shares), 100 / max(shares), shares


def main() -> None:
    """Prints the median round of each cell."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on the disk")
    parser.add_argument("--cells", nargs="+", choices=CELLS, default=list(CELLS))
    parser.add_argument("--shards", type=int, default=16)
    parser.add_argument("--partitions", type=int, default=32)
    parser.add_argument("--connections", type=int, default=900, help="of producers")
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    generator = options.work.resolve() / "load"
    go(ROOT / "tests/benchmark/card/load", "build", "-buildvcs=false", "-o", generator)
    print("| Load | Share of each shard, % | Busiest / mean | Calculated speed-up |")
    print("|---|---|---|---|")
    for cell in options.cells:
        rounds = sorted(measure(cell, options) for _ in range(options.rounds))
        ratio, speed_up, shares = rounds[len(rounds) // 2]
        listed = " ".join(f"{share:.1f}" for share in shares)
        print(f"| `{cell}` | {listed} | {ratio:.2f} | {speed_up:.1f} |", flush=True)


if __name__ == "__main__":
    main()
