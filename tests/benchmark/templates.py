"""The modules of `sluice transform init` beside the built-in `redact`: `./tests/bench templates`.

Each drains a backlog of JSON events through a broker with one shard. With BASELINE, that binary's
own templates run in its own broker, in turn with the others. Prints a Markdown table with the
medians over the rounds.
"""

import argparse
import contextlib
import os
import shutil
import statistics
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

from support import Broker, binary
from support.producers import produce
from support.transforms import BUILDS, TARGET, cargo, go
from transforms import BUILTIN, EVENT, EVENT_BATCH_RECORDS, drain_seconds

LANGUAGES = {"rust": "Rust", "go": "Go"}
CONTROL = "Built-in `redact`"


class Cell(NamedTuple):
    """A transform, and the broker that runs it."""

    broker: Broker
    guest: str | Path
    flags: str = ""


def build_template(program: Path, language: str, directory: Path) -> Path:
    """Builds the project that this binary creates, and returns the module."""
    name = f"{language}-template"
    command = [str(program), "transform", "init", name, "--lang", language]
    subprocess.run(command, cwd=directory, check=True, capture_output=True)
    project, file = directory / name, directory / f"{name}.wasm"
    if language == "rust":
        cargo(project, "build", "--quiet", "--release", "--target", TARGET)
        shutil.copy(BUILDS / TARGET / "release" / file.name, file)
    else:
        go(project, "mod", "tidy")
        go(project, "build", "-o", file, GOOS="wasip1", GOARCH="wasm")
    return file


def store_events(broker: Broker, count: int) -> None:
    """Creates the backlog."""
    broker.cli("topic", "create", "events")
    for first in range(0, count, EVENT_BATCH_RECORDS):
        produce(broker, "events", [EVENT] * min(EVENT_BATCH_RECORDS, count - first))


def print_table(cells: dict[str, Cell], records: int, rounds: int) -> None:
    """Runs the cells in turn."""
    rates: dict[str, list[float]] = {title: [] for title in cells}
    cpu_us: dict[str, list[float]] = {title: [] for title in cells}
    for _ in range(rounds):
        for title, (broker, guest, flags) in cells.items():
            seconds, cpu_seconds = drain_seconds(broker, guest, records, "events", flags)
            rates[title].append(records / seconds)
            cpu_us[title].append(cpu_seconds * 1e6 / records)
    print(f"| On JSON of {len(EVENT):,} B | Records/s | CPU, µs/record | Range | Of `redact` |")
    print("|---|---|---|---|---|")
    control = statistics.median(cpu_us[CONTROL])
    for title, values in cpu_us.items():
        rate, cpu = statistics.median(rates[title]), statistics.median(values)
        spread = f"{min(values):,.1f} to {max(values):,.1f}"
        print(f"| {title} | {rate:,.0f} | {cpu:,.1f} | {spread} | {cpu / control:.1f} |")


def main() -> None:
    """Builds the modules and runs the rounds."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--records", type=int, default=20_000, help="in the backlog")
    parser.add_argument("--languages", nargs="+", choices=LANGUAGES, default=list(LANGUAGES))
    parser.add_argument("--work", type=Path, help="directory for the data")
    options = parser.parse_args()
    programs = {"": binary()}
    if baseline := os.environ.get("BASELINE"):
        programs[", baseline"] = Path(baseline).resolve()
    cells: dict[str, Cell] = {}
    with contextlib.ExitStack() as stack:
        for suffix, program in programs.items():
            work = Path(
                stack.enter_context(tempfile.TemporaryDirectory(dir=options.work))
            ).resolve()
            broker = Broker(work)
            broker.program = program
            store_events(stack.enter_context(broker), options.records)
            cells[CONTROL + suffix] = Cell(broker, BUILTIN)
            for language in options.languages:
                file = build_template(program, language, work)
                title = f"{LANGUAGES[language]} template{suffix}"
                cells[title] = Cell(broker, file, "--memory 16Mi --var FIELDS=ssn")
        print_table(dict(sorted(cells.items())), options.records, options.rounds)


if __name__ == "__main__":
    main()
