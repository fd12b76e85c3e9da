"""What the gateways use as the years pass, and whether it levels off."""

import contextlib
import os
import re
import statistics
from pathlib import Path

from life.books import Violation

# The increase of each quantity that counts as noise, beside `TOLERANCE`.
MARGINS = {
    "anonymous memory, kB": 1000,
    "descriptors": 4,
    "files": 8,
    "internal topics, kB": 32,
    "CPU time of a start, ms": 50,
}
TOLERANCE = 1.1


def status_kilobytes(node, field):
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.search(rf"^{field}:\s*(\d+)", status, re.MULTILINE)[1]) * 1.024


def cpu_milliseconds(node):
    total = 0
    for path in Path(f"/proc/{node.process.pid}/task").glob("*/schedstat"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            total += int(path.read_text().split()[0])
    return total / 1e6


def measure(node):
    """The quantities of `MARGINS`, in its order."""
    return (
        status_kilobytes(node, "RssAnon"),
        len(list(Path(f"/proc/{node.process.pid}/fd").iterdir())),
        sum(len(files) for _, _, files in os.walk(node.data_dir)),
        internal_bytes(node) / 1000,
        node.start_cpu_milliseconds,
    )


def internal_bytes(node):
    """Without the zeros at the end of a segment, which are preallocated."""
    total = 0
    for path in node.data_dir.glob("logs/_*/*.log"):
        with contextlib.suppress(FileNotFoundError):
            total += len(path.read_bytes().rstrip(b"\0"))
    return total


def grows(values, margin):
    """Whether what is usual in the last third exceeds the peak of the first half."""
    early, late = values[: len(values) // 2], values[len(values) * 2 // 3 :]
    return statistics.median(late) > TOLERANCE * max(early) + margin


class Growth:
    """Each sample has the largest value among the gateways that run."""

    def __init__(self, plant):
        self._plant, self._peak_bytes = plant, 0
        self._series = {name: [] for name in MARGINS}

    def sample(self):
        nodes = self._plant.live()
        for series, *values in zip(self._series.values(), *map(measure, nodes), strict=True):
            series.append(round(max(values)))
        peaks = [1000 * status_kilobytes(node, "VmHWM") for node in nodes]
        self._peak_bytes = max(self._peak_bytes, *peaks)
        if self._peak_bytes > self._plant.memory_bytes:
            raise Violation(f"growth: {self._peak_bytes:.0f} bytes were resident")

    def __str__(self):
        lines = [f"{name}: {values}" for name, values in self._series.items()]
        return "\n".join([f"peak resident memory: {self._peak_bytes / 1e6:.1f} MB", *lines])

    def check(self):
        if names := [name for name, values in self._series.items() if grows(values, MARGINS[name])]:
            raise Violation(f"growth: {names} do not level off\n{self}")
