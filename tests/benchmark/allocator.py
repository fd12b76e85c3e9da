"""The broker's CPU time per record with and without shard heaps: `./tests/bench allocator`.

Eight shards get heaps of their own above 512 MiB of `memory`, so one binary runs both ways.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
from pathlib import Path

from shards import PRODUCED, thread_times

from support import Broker
from support.transforms import ROOT, go

PARTITIONS = 16


def measure(work: Path, memory: str, preload: str) -> float:
    """Microseconds for each record of 200 Kafka producers, with consumers."""
    with tempfile.TemporaryDirectory(dir=work) as directory:
        broker = Broker(Path(directory), {"shards": 8, "memory": memory})
        broker.environment["LD_PRELOAD"] = preload
        with broker:
            broker.cli("topic", "create", "events", "--partitions", PARTITIONS)
            flags = "-protocol kafka -consumers own -producers 200 -seconds 2 -leaders "
            flags += ",".join([broker.bootstrap] * PARTITIONS)
            before = thread_times(broker)
            figures = json.loads(subprocess.check_output([work / "load", *flags.split()]))
            if figures["consumed"] == 0:
                raise AssertionError("the consumers got nothing")
            nanoseconds = (thread_times(broker) - before).total()
            return float(nanoseconds / 1000 / broker.metrics().total(PRODUCED))


def main() -> None:
    """Prints the median and the range of alternating rounds."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on the disk")
    parser.add_argument("--preload", type=Path, help="a third allocator, for a glibc build")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    work = options.work.resolve()
    go(ROOT / "tests/benchmark/card/load", "build", "-buildvcs=false", "-o", work / "load")
    variants = {"Shard heaps": ("513MiB", ""), "C library": ("512MiB", "")}
    if options.preload:
        variants[options.preload.name] = ("512MiB", str(options.preload.resolve(strict=True)))
    rounds = [[measure(work, *one) for one in variants.values()] for _ in range(options.rounds)]
    print("| Allocator | CPU, µs/record |\n|---|---|")
    for name, times in zip(variants, zip(*rounds, strict=True), strict=True):
        print(f"| {name} | {statistics.median(times):.1f} ({min(times):.1f} to {max(times):.1f}) |")


if __name__ == "__main__":
    main()
