"""The time of each page of `sluice fleet status --serve`, and its memory. SLUICE names an optimised
binary.

It measures an ordinary fleet, and one in which every record has as many findings as fit. The exit
code is 1 if either misses a target.
"""

import argparse
import re
import statistics
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from support import Broker, free_port, wait_until
from support.fleet_status import TOPIC, finding, ordinary_fleet, reporting, server, simulate

PAGE_MS_MAX = 200
MEMORY_MB_MAX = 100
# The server reads the centre every five seconds, and each read replaces its snapshot.
MEASURED_SECONDS = 16
PATHS = [
    "/",
    "/?sort=site&reverse=true&after=5000",
    "/?sort=problem",
    "/?sort=version",
    "/?problem=certificates&version=0.7.0",
    "/?filter=plant+expires",
    "/site?name=plant-7",
    "/metrics",
]

Fleet = Iterable[tuple[str, dict[str, Any]]]


def troubled_fleet(site_count: int) -> Iterator[tuple[str, dict[str, Any]]]:
    """Each site has ten long findings, and no two sites name them alike."""
    for site, fields in ordinary_fleet(site_count):
        names = [f"mirror {site}-{number}" for number in range(10)]
        findings = [finding(name, "cause " * 35, "remedy " * 17) for name in names]
        yield site, fields | reporting(*findings)


def fetch(url: str) -> str:
    with urllib.request.urlopen(url) as response:
        return str(response.read().decode())


def peak_memory_mb(pid: int) -> float:
    [kibibytes] = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kibibytes) * 1024 / 10**6


def time_pages(address: str) -> dict[str, list[float]]:
    times_ms: dict[str, list[float]] = {path: [] for path in PATHS}
    deadline = time.monotonic() + MEASURED_SECONDS
    while time.monotonic() < deadline:
        for path in PATHS:
            started = time.perf_counter()
            fetch(f"http://{address}{path}")
            times_ms[path].append(1000 * (time.perf_counter() - started))
    return times_ms


def measure(title: str, fleet: Fleet, site_count: int) -> bool:
    """Prints a table, and returns whether the targets are met."""
    address = f"127.0.0.1:{free_port()}"
    with tempfile.TemporaryDirectory() as directory, Broker(Path(directory)) as centre:
        centre.cli("topic", "create", TOPIC, "--partitions", 6)
        simulate(centre, fleet)
        with server(centre, address) as process:

            def has_all() -> bool:
                try:
                    return f"{site_count:,} in all" in fetch(f"http://{address}/")
                except OSError:
                    return False

            wait_until(has_all, "all gateways")
            times_ms = time_pages(address)
            memory_mb = peak_memory_mb(process.pid)
    lines = [f"\n{title}, {site_count:,} gateways: peak memory {memory_mb:.0f} MB\n"]
    lines += ["| Page | Median | Longest |", "|---|---|---|"]
    for path, times in times_ms.items():
        lines.append(f"| `{path}` | {statistics.median(times):.0f} ms | {max(times):.0f} ms |")
    sys.stdout.write("\n".join(lines) + "\n")
    slowest_ms = max(statistics.median(times) for times in times_ms.values())
    return slowest_ms < PAGE_MS_MAX and memory_mb < MEMORY_MB_MAX


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sites", type=int, default=10_000)
    site_count = parser.parse_args().sites
    results = [
        measure("An ordinary fleet", ordinary_fleet(site_count), site_count),
        measure("Every record full of findings", troubled_fleet(site_count), site_count),
    ]
    if not all(results):
        sys.stdout.write(f"\nMISSED: the targets are {PAGE_MS_MAX} ms and {MEMORY_MB_MAX} MB\n")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
