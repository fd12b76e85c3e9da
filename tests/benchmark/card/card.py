#!/usr/bin/env python3
"""Sluice, Kafka with flush and NATS JetStream on a disk as slow as an SD card.

Called by ./tests/bench card; needs root. docs/benchmarks.md has the method. Prints Markdown tables
and each target as met or missed. A cell that fails is reported, the others still run, and the exit
code is 1.
"""

import argparse
import json
import os
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import plot  # noqa: E402
import report  # noqa: E402
from cells import CELLS, Plan, Results  # noqa: E402
from disk import Timing  # noqa: E402


def numbers(text: str) -> list[int]:
    return [int(one) for one in text.split(",")]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("--work", type=Path, required=True, help="a directory on a fast disk")
    add("--cells", default=",".join(CELLS), help="the cells to run, or none")
    add("--producers", type=numbers, default="1,20,200,2000", help="numbers of connections")
    add("--intervals", type=numbers, default="0,7,15,30", help="fixed commit intervals in ms")
    add("--scale", type=float, default=1, help="multiplies the time of each measurement")
    add("--card", type=numbers, default="5000,2000,10000000", help=",".join(Timing._fields))
    add("--resume", action="store_true", help="add to the results in the work directory")
    add("--publish", action="store_true", help="put the figures into the README and docs/")
    options = parser.parse_args()
    options.cells = [] if options.cells == "none" else options.cells.split(",")
    if unknown := set(options.cells) - set(CELLS):
        parser.error(f"unknown cells {sorted(unknown)}; there are {', '.join(CELLS)}")
    if len(options.card) != len(Timing._fields):
        parser.error(f"--card takes {','.join(Timing._fields)}")
    if not options.cells and not options.resume:
        parser.error("--cells none needs --resume")
    if options.resume and not (options.work / "card.json").exists():
        parser.error(f"--resume: there is no {options.work / 'card.json'}")
    if set(options.cells) - {"fast", "shards"} and os.geteuid() != 0:
        parser.error("the card is a loop device, which needs root")
    return options


def run_cell(name: str, plan: Plan, saved: Path) -> bool:
    started, succeeded = time.monotonic(), True
    try:
        for series, producers, figures in CELLS[name](plan):
            plan.results.setdefault(series, {})[producers] = figures
            saved.write_text(json.dumps(plan.results, indent=1))
            text = ", ".join(f"{key} {report.number(value)}" for key, value in figures.items())
            print(f"{series}, {producers} producers: {text}", file=sys.stderr)
    except Exception:
        traceback.print_exc()
        succeeded = False
    outcome = "took" if succeeded else "FAILED after"
    print(f"cell {name} {outcome} {time.monotonic() - started:.0f} s", file=sys.stderr)
    return succeeded


def replace_section(page: Path, text: str) -> None:
    begin, end = "<!-- card: begin -->\n", "<!-- card: end -->\n"
    before, rest = page.read_text().split(begin)
    page.write_text(f"{before}{begin}\n{text}\n\n{end}{rest.split(end)[1]}")


def main() -> int:
    options = parse_options()
    # Unwinds like Ctrl-C, so that the cards are unmounted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    work = options.work.resolve()
    work.mkdir(parents=True, exist_ok=True)
    tempfile.tempdir = str(work)
    saved = work / "card.json"
    stored = json.loads(saved.read_text()) if options.resume else {}
    results: Results = {
        series: {int(count): figures for count, figures in by_count.items()}
        for series, by_count in stored.items()
    }
    plan = Plan(Timing(*options.card), options.producers, options.intervals, options.scale, results)
    failed = [name for name in CELLS if name in options.cells and not run_cell(name, plan, saved)]
    tables = report.tables(results)
    print(tables)
    (work / "card.md").write_text(tables + "\n")
    (work / "card.svg").write_text(plot.svg(results))
    if options.publish:
        (ROOT / "docs/card.svg").write_text(plot.svg(results))
        replace_section(ROOT / "docs/benchmarks.md", tables)
        replace_section(ROOT / "README.md", report.headline(results))
    print(f"The results are in {work}/card.json, card.md and card.svg", file=sys.stderr)
    if failed:
        print(f"Failed; repeat with --resume --cells {','.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
