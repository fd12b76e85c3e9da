"""The CPU time of many shards against that of one, under full load: `./tests/bench shards`.

CPU times need no core for each shard. The speed-up is calculated from them: the time that one shard
takes for a record, divided by the time that the busiest of many takes. Their runs alternate.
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
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support import Broker, wait_until
from support.http_ingest import listen
from support.mirror_tables import completed
from support.mqtt_client import PUBACK, Client, publish_packet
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
# New subscribers get all retained messages: their number, and the bytes of each payload.
RETAINED_CELLS = {"retained-small": (20_000, 100), "retained-large": (4_000, 2_000)}
RETAINED_SUBSCRIBERS = 16
PARTITIONS = 32
WARM_UP_SECONDS = 1.5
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
            # A compute thread counts with its shard. Linux cuts names after 15 bytes.
            times[name.partition("-comp")[0]] += int((task / "schedstat").read_text().split()[0])
    return times


def wait_until_idle(broker: Broker) -> None:
    """Each shard of a new data directory first fills its journal with zeros."""

    def is_idle() -> bool:
        before = thread_times(broker)
        time.sleep(0.1)
        return (thread_times(broker) - before).total() < IDLE_NANOSECONDS

    wait_until(is_idle, "the journals")


def load(
    broker: Broker, address: str, cell: str, options: argparse.Namespace
) -> tuple[Counter[str], float]:
    """Runs the generator, and returns the CPU times and the number of records after a warm-up."""
    protocol, flags = CELLS[cell]
    partitions = options.partitions or PARTITIONS
    if protocol != "mqtt":
        broker.cli("topic", "create", "events", "--partitions", partitions)
    elif options.partitions:
        broker.cli("topic", "create", "mqtt", "--partitions", partitions)
    flags += f" -protocol {protocol} -leaders {','.join([address] * partitions)} -print-window"
    flags += f" -producers {options.connections} -warm-up {WARM_UP_SECONDS}"
    flags += f" -seconds {options.seconds}"
    command = [options.work.resolve() / "load", *flags.split()]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as generator:
        output = [(line, thread_times(broker)) for line in generator.stdout or []]
    if generator.returncode != 0:
        raise AssertionError("the generator has failed")
    (_, before), (_, after), (summary, _) = output
    figures = json.loads(summary)
    if figures.get("consumed") == 0:
        raise AssertionError("the consumers got nothing")
    return after - before, figures["rate"] * options.seconds


def drain(broker: Broker, directory: Path, partitions: int) -> tuple[Counter[str], float]:
    """Adds a mirror. Returns the CPU times until the centre has all records, and their number."""
    records = broker.metrics().total(PRODUCED)
    with Broker(directory, {"memory": "1G", "num.partitions": partitions}) as centre:
        broker.stop()
        broker.tables = completed(f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\n')
        broker.tables += 'topics = ["events"]\n'
        broker.start()
        before = thread_times(broker)
        wait_until(lambda: centre.metrics().total(PRODUCED) >= records, "the mirror")
        return thread_times(broker) - before, records


def deliver_retained(broker: Broker, count: int, payload_bytes: int) -> tuple[Counter[str], float]:
    """Returns the CPU times in which new subscribers get all values, and the deliveries."""
    topics = [f"plant/{number:06}" for number in range(count)]
    payload = bytes(payload_bytes)
    publisher = Client(broker.mqtt_port)
    publisher.send(b"".join(publish_packet(topic, payload, retain=True) for topic in topics))
    publisher.publish("end", payload, 1, 1, retain=True)
    publisher.expect(PUBACK, 1)
    expected_bytes = count * len(publish_packet(topics[0], payload))

    def receive(client: Client) -> None:
        client.subscribe(1, ("plant/#", 0))
        received_bytes = len(client.buffer)
        while received_bytes < expected_bytes:
            received_bytes += len(client.read())

    clients = [Client(broker.mqtt_port) for _ in range(RETAINED_SUBSCRIBERS)]
    wait_until_idle(broker)
    before = thread_times(broker)
    with ThreadPoolExecutor(len(clients)) as pool:
        list(pool.map(receive, clients))
    return thread_times(broker) - before, count * len(clients)


def measure(cell: str, shards: int, options: argparse.Namespace) -> list[float]:
    """The CPU time of each shard for a record, in microseconds."""
    # The memory that `auto` takes for the larger number of shards.
    settings = {"shards": shards, "memory": f"{256 * options.shards}MiB"}
    with tempfile.TemporaryDirectory(dir=options.work) as directory:
        broker = Broker(Path(directory), settings)
        addresses = {"kafka": broker.bootstrap, "mqtt": f"{broker.host}:{broker.mqtt_port}"}
        http_address = listen(broker)
        with broker:
            wait_until_idle(broker)
            if cell in RETAINED_CELLS:
                times, records = deliver_retained(broker, *RETAINED_CELLS[cell])
            else:
                address = addresses.get(CELLS[cell][0], http_address)
                times, records = load(broker, address, cell, options)
            if cell == "mirror":
                partitions = options.partitions or PARTITIONS
                times, records = drain(broker, Path(directory, "centre"), partitions)
    costs = [times[f"shard-{number}"] / records / 1000 for number in range(shards)]
    print(cell, f"{records:.0f} records:", *(f"{cost:.2f}" for cost in costs), file=sys.stderr)
    return costs


def table_row(cell: str, options: argparse.Namespace) -> str:
    """The medians of alternating runs."""
    singles = []
    runs = []
    for _ in range(options.rounds):
        singles += measure(cell, 1, options)
        runs.append(measure(cell, options.shards, options))
    single = statistics.median(singles)
    total = statistics.median(map(sum, runs))
    busiest = statistics.median(map(max, runs))
    return (
        f"| `{cell}` | {single:.2f} | {total / single:.2f} | {100 * busiest / total:.1f} "
        f"| {single / busiest:.1f} |"
    )


def main() -> None:
    """Prints a row for each cell."""
    cells = [*CELLS, *RETAINED_CELLS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on the disk")
    parser.add_argument("--cells", nargs="+", choices=cells, default=cells)
    parser.add_argument("--shards", type=int, default=16)
    parser.add_argument(
        "--partitions", type=int, help=f"default: {PARTITIONS}, but the broker's own for MQTT"
    )
    parser.add_argument("--connections", type=int, default=900, help="of producers")
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    generator = options.work.resolve() / "load"
    go(ROOT / "tests/benchmark/card/load", "build", "-buildvcs=false", "-o", generator)
    print("| Load | One shard, µs/record | All shards / one | Busiest, % | Calculated speed-up |")
    print("|---|---|---|---|---|")
    for cell in options.cells:
        print(table_row(cell, options), flush=True)


if __name__ == "__main__":
    main()
