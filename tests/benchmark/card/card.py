#!/usr/bin/env python3
"""Sluice, Kafka with flush and NATS JetStream on a disk as slow as an SD card.

Called by ./tests/bench card; needs root. docs/internals/benchmark-method.md has the method.
Prints Markdown tables and each target as met or missed. A cell that fails is reported, the others
still run, and the exit code is 1.
"""

import argparse
import hashlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import plot  # noqa: E402
import report  # noqa: E402
from cells import CELLS, HEADLINE, Plan, Results, spread  # noqa: E402
from disk import Timing  # noqa: E402
from systems import Figures  # noqa: E402

# What each round of a cell has measured, by series and number of producers.
Rounds = dict[tuple[str, int], list[Figures]]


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
    add("--intervals", type=numbers, default="0,5,15", help="fixed commit intervals in ms")
    add("--scale", type=float, default=1, help="multiplies the time of each measurement")
    add("--rounds", type=int, default=3, help="repeats all cells in turn; figures are medians")
    add("--card", type=numbers, default="5000,2000,10000000", help=",".join(Timing._fields))
    add("--resume", action="store_true", help="add to the results in the work directory")
    add("--publish", action="store_true", help="put the figures into docs/")
    options = parser.parse_args()
    options.cells = [] if options.cells == "none" else options.cells.split(",")
    if unknown := set(options.cells) - set(CELLS):
        parser.error(f"unknown cells {sorted(unknown)}; there are {', '.join(CELLS)}")
    if len(options.card) != len(Timing._fields):
        parser.error(f"--card takes {','.join(Timing._fields)}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not options.cells and not options.resume:
        parser.error("--cells none needs --resume")
    if options.resume and not (options.work / "card.json").exists():
        parser.error(f"--resume: there is no {options.work / 'card.json'}")
    if set(options.cells) - {"fast", "shards"} and os.geteuid() != 0:
        parser.error("the card is a loop device, which needs root")
    return options


def combine(rounds: list[Figures]) -> Figures:
    """The median and range of each figure. A cell's own ranges are merged."""
    if len(rounds) == 1:
        return rounds[0]
    combined: Figures = {}
    for name in sorted(rounds[0]):
        values = [one[name] for one in rounds]
        if name.endswith((" min", " max")):
            combined[name] = min(values) if name.endswith(" min") else max(values)
        else:
            combined |= spread(name, values)
    return combined


def run_cell(name: str, plan: Plan, rounds: Rounds) -> bool:
    """A cell that fails leaves no figures: its last check is that no record was lost."""
    started, succeeded = time.monotonic(), True
    try:
        for series, producers, figures in CELLS[name](plan):
            rounds.setdefault((series, producers), []).append(figures)
            plan.results.setdefault(series, {})[producers] = combine(rounds[series, producers])
            text = ", ".join(f"{key} {report.number(value)}" for key, value in figures.items())
            print(f"{series}, {producers} producers: {text}", file=sys.stderr)
    except Exception:
        traceback.print_exc()
        succeeded = False
        for series, _ in rounds:
            plan.results.pop(series, None)
    outcome = "took" if succeeded else "FAILED after"
    print(f"cell {name} {outcome} {time.monotonic() - started:.0f} s", file=sys.stderr)
    return succeeded


def conditions(options: argparse.Namespace) -> dict[str, Any]:
    """What must be the same for all figures of a run."""
    with Path(os.environ["SLUICE"]).open("rb") as binary:
        digest = hashlib.file_digest(binary, "sha256").hexdigest()[:12]
    return {"binary": digest} | {name: vars(options)[name] for name in ("card", "scale", "rounds")}


def load_run(options: argparse.Namespace, saved: Path) -> dict[str, Any]:
    if not options.resume:
        command = ["git", "-C", str(ROOT), "describe", "--always", "--dirty", "--exclude=*"]
        commit = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
        return {"commit": commit, "conditions": conditions(options), "failed": [], "results": {}}
    run: dict[str, Any] = json.loads(saved.read_text())
    if "conditions" not in run:
        sys.exit(f"--resume: {saved} does not say how it was measured")
    if options.cells and run["conditions"] != (now := conditions(options)):
        sys.exit(f"--resume: {saved} was measured with {run['conditions']}, not with {now}")
    return run


def describe(run: dict[str, Any], is_brief: bool = False) -> str:
    binary, card, scale = (run["conditions"][name] for name in ("binary", "card", "scale"))
    text = f"Run from commit {run['commit'] or 'unknown'} (binary SHA-256 {binary}) with "
    if is_brief:
        text = "Measured with "
    rounds = run["conditions"].get("rounds", 1)
    text += f"`--card {','.join(map(str, card))} --scale {scale:g} --rounds {rounds}`."
    if run["failed"]:
        text += f"\nThese cells failed and have no figures: {', '.join(run['failed'])}."
    return text


def publish(results: Results, description: str) -> bool:
    missing = [name for name in report.HEADLINE_SERIES if HEADLINE not in results.get(name, {})]
    if missing:
        names = ", ".join(missing)
        print(f"Not published: no figures for {names} at {HEADLINE} producers", file=sys.stderr)
        return False
    (ROOT / "docs/card.svg").write_text(plot.svg(results))
    tables = report.tables(results, is_brief=True)
    replace_section(ROOT / "docs/benchmarks.md", f"{description}\n\n{tables}")
    return True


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
    run = load_run(options, saved)
    results: Results = {
        series: {int(count): figures for count, figures in by_count.items()}
        for series, by_count in run["results"].items()
    }
    plan = Plan(Timing(*options.card), options.producers, options.intervals, options.scale, results)
    failed: list[str] = []
    rounds: dict[str, Rounds] = {name: {} for name in CELLS if name in options.cells}
    for name in list(rounds) * options.rounds:
        if name in failed:
            continue
        run["failed"] = [other for other in run["failed"] if other != name]
        if not run_cell(name, plan, rounds[name]):
            failed.append(name)
            run["failed"].append(name)
        saved.write_text(json.dumps(run | {"results": results}, indent=1))
    tables = f"{describe(run)}\n\n{report.tables(results)}"
    print(tables)
    (work / "card.md").write_text(tables + "\n")
    (work / "card.svg").write_text(plot.svg(results))
    print(f"The results are in {work}/card.json, card.md and card.svg", file=sys.stderr)
    if failed:
        advice = f"repeat with --resume --cells {','.join(failed)}"
        print(f"Failed, and nothing was published; {advice}", file=sys.stderr)
        return 1
    return 1 if options.publish and not publish(results, describe(run, True)) else 0


if __name__ == "__main__":
    sys.exit(main())
