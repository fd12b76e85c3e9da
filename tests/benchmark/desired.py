"""The cost of a table of desired values whose keys were written in a random order.

`./tests/bench desired`. A downlink copies the table to a gateway with 130 MB, which then restarts,
so the first subscriber also waits for the index. Prints a Markdown table.
"""

import argparse
import os
import random
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from support import Broker, wait_until
from support.desired_state import COMPACT, SETTINGS, TOPIC, downlink, shuffled_table, write_table
from support.forwarding import LimitedBroker, bridge_table
from support.mqtt_client import Client
from support.rules import findings

DEVICE_COUNT = 1000
COPY_SECONDS = 600
CODECS = {"none": 0, "gzip": 1}


def process_file(broker: Broker, name: str) -> str:
    """A file of the broker's process in /proc."""
    assert broker.process is not None
    return Path(f"/proc/{broker.process.pid}/{name}").read_text(encoding="ascii")


def cpu_seconds(broker: Broker) -> float:
    """The user and system time of the broker so far."""
    ticks = process_file(broker, "stat").rsplit(")", 1)[1].split()[11:13]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def peak_megabytes(broker: Broker) -> float:
    """The most resident memory since the start."""
    return int(process_file(broker, "status").split("VmHWM:")[1].split()[0]) * 1024 / 1e6


def subscribe_to_all(gateway: Broker, table: dict[str, bytes]) -> None:
    """One subscriber gets the whole table with QoS 1."""
    client = Client(gateway.mqtt_port, keep_alive=0)
    client.subscribe(1, ("set/#", 1))
    received = dict(client.message(COPY_SECONDS)[:2] for _ in table)
    assert received == {f"set/{key}": value for key, value in table.items()}
    client.disconnect()


def subscribe_singly(gateway: Broker, table: dict[str, bytes]) -> None:
    """Devices connect one after another, and each gets its own value."""
    for key in random.Random(2).sample(sorted(table), min(DEVICE_COUNT, len(table))):
        client = Client(gateway.mqtt_port)
        client.subscribe(1, (f"set/{key}", 1))
        assert client.message()[1] == table[key]
        client.disconnect()


def report(gateway: Broker, count: int, reader: str, work: Callable[[], object]) -> None:
    """Measures some work, and prints its row."""
    began, cpu_before = time.monotonic(), cpu_seconds(gateway)
    work()
    seconds, cpu = time.monotonic() - began, cpu_seconds(gateway) - cpu_before
    row = f"| {count:,} | {reader} | {seconds:.2f} | {cpu:.2f} | {peak_megabytes(gateway):.0f} |"
    print(row, flush=True)


def wait_for_copy(gateway: Broker, table: dict[str, bytes]) -> None:
    """Returns when the gateway serves the last value that was written."""
    client = Client(gateway.mqtt_port, keep_alive=0)
    client.subscribe(1, (f"set/{next(reversed(table))}", 1))
    client.message(COPY_SECONDS)
    client.disconnect()
    wait_until(lambda: not findings(gateway, f"table {TOPIC}"), "the end of the copy")


def measure(directory: Path, count: int, arguments: argparse.Namespace) -> None:
    """Prints the rows of one size of the table."""
    table = shuffled_table(count, arguments.bytes, random.Random(1))
    with Broker(directory / "centre") as centre, LimitedBroker() as remote:
        centre.cli("topic", "create", TOPIC, "--partitions", arguments.partitions, *COMPACT)
        write_table(centre, table, arguments.batch, arguments.partitions, CODECS[arguments.codec])
        with Broker(directory / "gateway", SETTINGS, downlink(centre)) as gateway:
            wait_for_copy(gateway, table)
            gateway.stop()
            gateway.start()
            report(gateway, count, "First subscriber", lambda: subscribe_to_all(gateway, table))
            report(gateway, count, "Next subscriber", lambda: subscribe_to_all(gateway, table))
            devices = f"{DEVICE_COUNT:,} devices, one value each"
            report(gateway, count, devices, lambda: subscribe_singly(gateway, table))
            gateway.stop()
            gateway.tables += bridge_table(remote.port, forward=["set/#"])
            gateway.start()

            def forward() -> None:
                wait_until(lambda: len(remote.arrivals) >= count, "the bridge", COPY_SECONDS)

            report(gateway, count, "New bridge", forward)


def main() -> None:
    """Measures each size."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--values", type=int, nargs="+", default=[10_000, 100_000])
    parser.add_argument("--bytes", type=int, default=100, help="of each value")
    parser.add_argument("--batch", type=int, default=500, help="records in a batch at the centre")
    parser.add_argument("--partitions", type=int, default=1)
    parser.add_argument("--codec", choices=CODECS, default="none")
    parser.add_argument("--work", type=Path, help="directory for the data")
    arguments = parser.parse_args()
    print("| Values | Reader | Time, s | Gateway's CPU, s | Peak resident, MB |")
    print("|---|---|---|---|---|")
    for count in arguments.values:
        with tempfile.TemporaryDirectory(dir=arguments.work) as directory:
            measure(Path(directory).resolve(), count, arguments)


if __name__ == "__main__":
    main()
