"""Runs the long suite for `./tests/run long`, and records each case in a ledger."""

import argparse
import contextlib
import hashlib
import json
import os
import random
import re
import signal
import subprocess
import sys
import time
import zlib
from pathlib import Path

from support.old_releases import old_binary, releases_named_in
from tools.ledger import Ledger, Outcome, Result, append, report
from tools.steps import CASE_SECONDS, ROOT, Case, Step, all_steps, target_directory

# Most cases wait for something: three at a time keep two processors busy.
WORKERS = 3
# Time for a case to unmount its disks and end its brokers.
STOP_SECONDS = 30
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
PYTEST = [sys.executable, "-m", "pytest", "-q", "-p", "tools.ledger_plugin"]


def parse_part(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"expected K/N with K from 1 to N, such as 2/4: {text}")
    return int(match[1]), int(match[2])


def parse_arguments(steps: dict[str, Step]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/run long", allow_abbrev=False)
    parser.add_argument("steps", nargs="*", metavar="STEP", help=" ".join(steps))
    parser.add_argument("--resume", action="store_true", help="leave out the cases that passed")
    parser.add_argument("--part", type=parse_part, default=(1, 1), metavar="K/N")
    parser.add_argument(
        "--report",
        nargs="*",
        type=Path,
        metavar="FILE",
        help="run nothing; report this commit, or the results.jsonl files of several machines",
    )
    arguments = parser.parse_args()
    for name in arguments.steps:
        if name not in steps:
            parser.error(f"the long suite has no step called {name}")
    for path in arguments.report or []:
        if not path.is_file():
            parser.error(f"{path} does not exist")
    return arguments


def commit_name(root: Path = ROOT) -> str:
    """The commit, and a checksum of what is not committed."""

    def git(*arguments: str) -> bytes:
        return subprocess.check_output(["git", *arguments], cwd=root)

    # The suite's own output, such as nohup.out, changes with every run.
    sources = ["*/*", ":!*.log", ":!*.out"]
    untracked = git("ls-files", "-z", "--others", "--exclude-standard", *sources).split(b"\0")
    files = [root / os.fsdecode(name) for name in untracked]
    changes = git("diff", "--binary", "HEAD")
    changes += b"".join(path.read_bytes() for path in files if path.is_file())
    suffix = f"-{hashlib.sha256(changes).hexdigest()[:8]}" if changes else ""
    return git("rev-parse", "HEAD").decode()[:12] + suffix


def broker_checksum() -> str:
    """Builds the release binary, unless SLUICE names another."""
    if not os.environ.get("SLUICE"):
        build = ["cargo", "build", "--locked", "--profile", "optimised", "-p", "sluice"]
        if subprocess.run(build, cwd=ROOT, check=False).returncode != 0:
            sys.exit("tests/run: the broker does not build")
        os.environ["SLUICE"] = str(target_directory() / "optimised/sluice")
    if not Path(os.environ["SLUICE"]).is_file():
        sys.exit(f"tests/run: SLUICE names {os.environ['SLUICE']}, which is not a file")
    return hashlib.sha256(Path(os.environ["SLUICE"]).read_bytes()).hexdigest()[:12]


def interrupt(*_: object) -> None:
    """Interrupts only once: a second signal would abandon the cases that are being stopped."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def end_group(process: subprocess.Popen) -> None:
    """Ends a process that has its own session, and what it has left running."""
    with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
        os.killpg(process.pid, signal.SIGINT)
        process.wait(STOP_SECONDS)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Attempt:
    """A command that runs."""

    def __init__(self, case: Case, logs: Path) -> None:
        self.case, self.started = case, time.monotonic()
        self.log = logs / (re.sub(r"[^\w.-]+", "_", case.name)[-200:] + ".running")
        with self.log.open("wb") as output:
            self.process = subprocess.Popen(
                case.command,
                cwd=case.directory,
                env=os.environ | case.variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def poll(self) -> tuple[Outcome, float, str] | None:
        """The outcome, the seconds and the reason, once the command has ended or is overdue."""
        code, seconds = self.process.poll(), round(time.monotonic() - self.started, 2)
        if code is None and seconds < self.case.seconds_max:
            return None
        end_group(self.process)
        if code != 0:
            log = self.log.rename(self.log.with_suffix(".log"))
            cause = "time limit reached" if code is None else f"exit code {code}"
            return Outcome.FAILED, seconds, f"{cause}; see {log}"
        output = self.log.read_text(errors="replace")
        self.log.unlink()
        if known := re.findall(r"KNOWN FAILURE (.*)", output):
            return Outcome.KNOWN, seconds, "; ".join(known)
        omitted = re.findall(r"^SKIPPED.*|^.*: not measured$", output, re.MULTILINE)
        return Outcome.SKIPPED if omitted else Outcome.PASSED, seconds, "; ".join(omitted)


class Run:
    """One invocation: a seed, a binary, and the cases that it is to run."""

    def __init__(self, directory: Path, arguments: argparse.Namespace, binary: str) -> None:
        self.directory, self.path, self.binary = directory, directory / "results.jsonl", binary
        self.part, self.is_resumed = arguments.part, arguments.resume
        self.before = Ledger([self.path], binary)
        resumed_seed = self.before.last_seed if self.is_resumed else None
        self.seed = int(os.environ.get("TEST_SEED") or resumed_seed or random.randrange(1, 1 << 30))
        os.environ["TEST_SEED"] = str(self.seed)
        self.logs = directory / f"seed-{self.seed}"
        self.logs.mkdir(exist_ok=True)

    def is_in_part(self, case: str) -> bool:
        number, count = self.part
        return zlib.crc32(case.encode()) % count == number - 1

    def is_due(self, case: str) -> bool:
        is_done = self.is_resumed and self.before.is_complete(case, self.seed)
        return self.is_in_part(case) and not is_done

    def run_step(self, name: str, step: Step) -> None:
        """A step that cannot be built or collected has failed in every part."""
        try:
            if isinstance(step.cases, Path):
                self.run_folder(name, step.cases)
            else:
                self.run_commands(name, step.cases(), self.binary if step.runs_broker else "")
        except subprocess.CalledProcessError as error:
            case = f"{name} (all cases)"
            append(self.path, {"step": name, "cases": [case]})
            append(self.path, Result(case, Outcome.FAILED, 0, str(error), self.seed))

    def run_commands(self, name: str, cases: list[Case], binary: str) -> None:
        append(self.path, {"step": name, "cases": [case.name for case in cases]})
        due = [case for case in cases if self.is_due(case.name)]
        self.run_side_by_side([case for case in due if case.is_parallel], WORKERS, binary)
        self.run_side_by_side([case for case in due if not case.is_parallel], 1, binary)

    def run_side_by_side(self, waiting: list[Case], workers: int, binary: str) -> None:
        running: list[Attempt] = []
        try:
            while waiting or running:
                while waiting and len(running) < workers:
                    running.append(Attempt(waiting.pop(0), self.logs))
                time.sleep(0.01)
                for attempt in list(running):
                    if ended := attempt.poll():
                        running.remove(attempt)
                        append(self.path, Result(attempt.case.name, *ended, self.seed, binary))
        finally:
            for attempt in running:
                end_group(attempt.process)

    def pytest(self, order: dict[str, object], *arguments: object, **variables: str) -> int:
        """`order` is for `ledger_plugin.py`."""
        order_file = self.logs / f"order-{os.getpid()}.json"
        order_file.write_text(json.dumps(order))
        process = subprocess.Popen(
            [*PYTEST, *map(str, arguments)],
            cwd=ROOT,
            env=os.environ | variables | {"TEST_ORDER": str(order_file)},
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            return process.wait()
        finally:
            end_group(process)
            order_file.unlink()

    def run_folder(self, name: str, folder: Path) -> None:
        listing = self.logs / f"listing-{os.getpid()}.json"
        if code := self.pytest({"listing": str(listing)}, "--collect-only", "-qq", folder):
            raise subprocess.CalledProcessError(code, f"pytest --collect-only {folder}")
        is_timed = json.loads(listing.read_text())
        listing.unlink()
        append(self.path, {"step": name, "cases": list(is_timed)})
        due = [case for case in is_timed if self.is_due(case)]
        # A build beside a case would spend the case's time.
        for release in releases_named_in({ROOT / case.split("::")[0] for case in due}):
            # The cases that need this release then fail with the same error, and the others run.
            with contextlib.suppress(OSError, RuntimeError, subprocess.CalledProcessError):
                old_binary(release)
        order = {"ledger": str(self.path), "logs": str(self.logs)}
        order |= {"seed": self.seed, "binary": self.binary}
        options = [f"--timeout={CASE_SECONDS}", "--max-worker-restart=100", "--tb=short"]
        options += ["--show-capture=no", "--dist=worksteal", folder]
        if cases := [case for case in due if not is_timed[case]]:
            self.pytest(order | {"cases": cases}, "-n", WORKERS, *options)
        if cases := [case for case in due if is_timed[case]]:
            self.pytest(order | {"cases": cases}, "-n", 1, *options, TEST_TIMING="1")

    def verdicts(self, names: list[str]) -> dict[str, list[Result]]:
        ledger = Ledger([self.path], self.binary)
        return {
            name: [
                result
                for result in ledger.verdicts(name)
                if self.is_in_part(result.case) or result.case == f"{name} (all cases)"
            ]
            for name in names
        }


def main(steps: dict[str, Step], directory: Path) -> int:
    arguments = parse_arguments(steps)
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "results.jsonl").touch()
    # `cross` takes as long as all others together, so it runs only if it is named.
    names = arguments.steps or [name for name in steps if name != "cross"]
    if arguments.report is not None:
        ledger = Ledger(arguments.report or [directory / "results.jsonl"])
        if not arguments.steps:
            names = [name for name in steps if name in names or name in ledger.cases]
        print(f"commit {directory.name}, binary {ledger.binary or 'none'}")
        verdicts = {name: ledger.verdicts(name) for name in names}
        return 0 if report(verdicts, directory / "report.txt") else 1
    for number in STOP_SIGNALS:
        # Under nohup, SIGHUP stays without effect, but only in this process.
        is_ignored = number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN
        signal.signal(number, (lambda *_: None) if is_ignored else interrupt)
    runs_broker = any(steps[name].runs_broker for name in names)
    run = Run(directory, arguments, broker_checksum() if runs_broker else "")
    print(f"commit {directory.name}, binary {run.binary or 'none'}, TEST_SEED={run.seed}")
    if arguments.resume and not run.before.attempts:
        print("this commit and binary have no results to resume from: running every case")
    is_finished = False
    with contextlib.suppress(KeyboardInterrupt):
        for name in names:
            print(f"{time.strftime('%H:%M:%S')} {name}", flush=True)
            run.run_step(name, steps[name])
        is_finished = True
    if not is_finished:
        words = [word for word in sys.argv[1:] if word != "--resume"]
        command = " ".join([f"TEST_SEED={run.seed} ./tests/run long", *words, "--resume"])
        with contextlib.suppress(OSError):  # The terminal may have been closed.
            print(f"interrupted: continue with `{command}`", flush=True)
    return 0 if report(run.verdicts(names), directory / "report.txt") and is_finished else 1


if __name__ == "__main__":
    sys.exit(main(all_steps(), target_directory() / "long-suite" / commit_name()))
