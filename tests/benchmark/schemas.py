"""What translating schema ids costs a mirror, and validation a broker: `./tests/bench schemas`.

A paused mirror gets a backlog and drains it to another Sluice on loopback. Rounds with and without
`schemas.url` alternate; the table has the medians.
"""

import argparse
import contextlib
import json
import random
import statistics
import tempfile
import time
from pathlib import Path

from support import Broker, wait_until
from support.kafka import LATEST, Connection
from support.mirror_tables import completed
from support.registry import avro, batch_of, listen, serialised

BATCH_RECORDS = 2000
FIELDS = [f"f{number}" for number in range(100)]


def drain(directory: Path, batches: int, translates: bool) -> float:
    """Records per second from `resume` until the centre has them all."""
    centre = Broker(directory / "centre", {"memory": "1G"})
    table = completed(f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\nlinger.ms = 0\n')
    # gzip is so slow on these records that it would hide the cost of the translation.
    table += 'compression = "zstd"\n'
    table += f'schemas.url = "{listen(centre).url}"\n' * translates
    gateway = Broker(directory / "gateway", tables=table)
    registry, generator = listen(gateway), random.Random(1)
    with centre, gateway, Connection(gateway.bootstrap) as kafka:
        schema_id = registry.register("t-value", avro(*FIELDS))
        for broker in (centre, gateway):
            broker.cli("topic", "create", "t")
        gateway.cli("mirror", "pause", "hq")
        numbers = (generator.choices(range(4), k=len(FIELDS)) for _ in range(BATCH_RECORDS))
        full = batch_of(*(serialised(schema_id, *one) for one in numbers))
        for _ in range(batches):
            kafka.produce("t", 0, full)
        with Connection(centre.bootstrap) as remote:
            gateway.cli("mirror", "resume", "hq")
            first = wait_until(lambda: remote.offset("t", 0, LATEST), "the first records")
            started = time.perf_counter()
            while remote.offset("t", 0, LATEST) < batches * BATCH_RECORDS:
                time.sleep(0.02)
            return float(batches * BATCH_RECORDS - first) / (time.perf_counter() - started)


def cpu_seconds(process: int) -> float:
    """Of a process, its ended threads and its running children."""
    total = time.clock_gettime(~process << 3 | 2)
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            if int(stat.read_text().rsplit(")")[-1].split()[1]) == process:
                total += cpu_seconds(int(stat.parent.name))
    return total


def validate(directory: Path, batch_records: int, batches: int) -> tuple[float, float]:
    """Records per second, and per second of CPU time, for one producer of plain JSON."""
    properties: dict[str, object] = {name: {"type": "number", "minimum": 0} for name in FIELDS[:8]}
    properties["device"] = {"type": "string", "pattern": "^[a-z]+-[0-9]+$"}
    schema = json.dumps({"type": "object", "properties": properties, "required": list(properties)})
    value = json.dumps({**dict.fromkeys(properties, 21.5), "device": "boiler-7"}).encode()
    broker, full = Broker(directory), batch_of(*[value] * batch_records)
    registry = listen(broker)
    with broker, Connection(broker.bootstrap) as kafka:
        registry.register("s", {"schemaType": "JSON", "schema": schema})
        broker.cli("topic", "create", "t", "-c", "sluice.value.schema.subject=s")
        kafka.produce("t", 0, full)
        started, used = time.perf_counter(), cpu_seconds(broker.process.pid)
        for _ in range(batches):
            kafka.produce("t", 0, full)
        count, seconds = batches * batch_records, time.perf_counter() - started
        return count / seconds, count / (cpu_seconds(broker.process.pid) - used)


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--batches", type=int, default=1000)
    parser.add_argument("--validation", action="store_true", help="measure validation instead")
    arguments = parser.parse_args()
    if arguments.validation:
        print("| Records in a batch | Records/s | Records per CPU second |\n|---|---|---|")
        for size in (1, 500):
            with tempfile.TemporaryDirectory(dir=arguments.work) as directory:
                paths = (Path(directory, str(number)) for number in range(arguments.rounds))
                rounds = [validate(path, size, arguments.batches) for path in paths]
            rate, cpu_rate = map(statistics.median, zip(*rounds, strict=True))
            print(f"| {size} | {rate:,.0f} | {cpu_rate:,.0f} |")
        return
    rates: dict[bool, list[float]] = {False: [], True: []}
    for translates in [False, True] * arguments.rounds:
        with tempfile.TemporaryDirectory(dir=arguments.work) as directory:
            rates[translates].append(drain(Path(directory), arguments.batches, translates))
    print("| Ids | Records/s | Lowest | Highest |\n|---|---|---|---|")
    for translates, one in rates.items():
        cells = " | ".join(f"{rate:,.0f}" for rate in (statistics.median(one), min(one), max(one)))
        print(f"| {'translated' if translates else 'unchanged'} | {cells} |")


if __name__ == "__main__":
    main()
