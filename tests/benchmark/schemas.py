"""What translating schema ids costs a mirror: `./tests/bench schemas`.

A paused mirror gets a backlog and drains it to another Sluice on loopback. Rounds with and without
`schemas.url` alternate; the table has the medians.
"""

import argparse
import random
import statistics
import tempfile
import time
from pathlib import Path

from support import Broker, wait_until
from support.kafka import LATEST, Connection
from support.registry import avro, batch_of, listen, serialised

BATCH_RECORDS = 2000
FIELDS = [f"f{number}" for number in range(100)]


def drain(directory: Path, batches: int, translates: bool) -> float:
    """Records per second from `resume` until the centre has them all."""
    centre = Broker(directory / "centre", {"memory": "1G"})
    table = f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\nlinger.ms = 0\n'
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


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--batches", type=int, default=1000)
    arguments = parser.parse_args()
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
