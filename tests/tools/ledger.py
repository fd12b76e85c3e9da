"""The results of the long suite for one commit, in a file of JSON lines that only grows.

A line is either the list of a step's cases or the result of one attempt. Files of several machines
can therefore be concatenated.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path


class Outcome(StrEnum):
    PASSED = "passed"
    # A simulator met only faults that the manual lists as limits.
    KNOWN = "known failure"
    SKIPPED = "skipped"
    FLAKY = "flaky"
    FAILED = "failed"
    NOT_RUN = "not run"


COMPLETE = (Outcome.PASSED, Outcome.KNOWN)
ACCEPTABLE = (*COMPLETE, Outcome.SKIPPED)


@dataclass(frozen=True)
class Result:
    case: str
    outcome: Outcome
    seconds: float = 0
    reason: str = ""
    seed: int = 0
    # The broker's checksum; empty for a case that does not run that binary.
    binary: str = ""


def append(path: Path, entry: Result | dict[str, object]) -> None:
    """Writes one line. The leading line feed ends a line that a crash has cut."""
    with path.open("a") as file:
        file.write("\n" + json.dumps(asdict(entry) if isinstance(entry, Result) else entry))


class Ledger:
    """What the files say about one binary: by default, the one that ran last."""

    def __init__(self, paths: Iterable[Path], binary: str = "") -> None:
        self.cases: dict[str, list[str]] = {}
        results = []
        for line in (line for path in paths for line in path.read_text().splitlines()):
            try:
                entry = json.loads(line)
            except json.JSONDecodeError:
                continue
            if "step" in entry:
                self.cases[entry["step"]] = entry["cases"]
            else:
                results.append(Result(**entry | {"outcome": Outcome(entry["outcome"])}))
        binaries = [result.binary for result in results if result.binary]
        self.binary = binary or (binaries[-1] if binaries else "")
        self.last_seed = results[-1].seed if results else None
        self.attempts: dict[str, list[Result]] = defaultdict(list)
        for result in results:
            if result.binary in ("", self.binary):
                self.attempts[result.case].append(result)

    def is_complete(self, case: str, seed: int) -> bool:
        """Whether a resumed run may leave the case out."""
        attempts = self.attempts[case]
        return any(attempt.seed == seed and attempt.outcome in COMPLETE for attempt in attempts)

    def verdict(self, case: str) -> Result:
        """A failure is never forgotten: a pass with the same seed makes the case flaky."""
        attempts = self.attempts[case]
        failures = [attempt for attempt in attempts if attempt.outcome == Outcome.FAILED]
        for failure in reversed(failures):
            if not self.is_complete(case, failure.seed):
                return failure
        if failures:
            return Result(**asdict(failures[-1]) | {"outcome": Outcome.FLAKY})
        complete = [attempt for attempt in attempts if attempt.outcome in COMPLETE]
        return (complete or attempts or [Result(case, Outcome.NOT_RUN)])[-1]

    def verdicts(self, step: str) -> list[Result]:
        """A step that has never listed its cases counts as one case that has not run."""
        return [self.verdict(case) for case in self.cases.get(step, [f"{step} (all cases)"])]


def table(verdicts: dict[str, list[Result]]) -> list[str]:
    """The counts and the time of each step, and their sums."""
    rows = verdicts | {"total": [result for results in verdicts.values() for result in results]}
    lines = [f"{'':14}" + "".join(f"{outcome:>15}" for outcome in [*Outcome, "minutes"])]
    for step, results in rows.items():
        counts = Counter(result.outcome for result in results)
        minutes = sum(result.seconds for result in results) / 60
        cells = "".join(f"{counts[outcome]:15}" for outcome in Outcome)
        lines.append(f"{step:14}{cells}{minutes:15.1f}")
    return lines


def describe(result: Result) -> str:
    seed = f" (TEST_SEED={result.seed})" if result.seed else ""
    reason = f": {result.reason}" if result.reason else ""
    return f"{result.outcome.upper()} {result.case}, {result.seconds:.1f} s{seed}{reason}"


def report(verdicts: dict[str, list[Result]], path: Path) -> bool:
    """Writes every case to `path`, prints a summary, and returns whether all is acceptable."""
    results = [result for results in verdicts.values() for result in results]
    path.write_text("\n".join([*table(verdicts), "", *map(describe, results), ""]))
    for result in results:
        if result.reason or result.outcome in (Outcome.FAILED, Outcome.FLAKY):
            print(describe(result))
    print(*table(verdicts), f"Every case is listed in {path}", sep="\n")
    counts = Counter(result.outcome for result in results)
    passed = sum(counts[outcome] for outcome in COMPLETE)
    failed = counts[Outcome.FAILED] + counts[Outcome.FLAKY]
    if counts[Outcome.NOT_RUN]:
        print(f"{counts[Outcome.NOT_RUN]} not run: `--resume` runs them")
    print(f"{passed} passed, {failed} failed")
    return all(result.outcome in ACCEPTABLE for result in results)
