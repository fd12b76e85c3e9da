"""Real programs beside a gateway that has its default ports, and the centre that it mirrors to."""

import contextlib
import ctypes
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from .broker import Broker
from .guide import ROOT
from .transforms import read
from .waiting import PATIENCE_SECONDS, wait_until

PROGRAMS = ROOT / "tests/.cache/neighbours"
SOURCES = ROOT / "tests/system/neighbours"
PYTHON = PROGRAMS / "venv/bin/python"
TELEGRAF = PROGRAMS / "telegraf/telegraf"
SITE = "plant-7"
_CLONE_NEWNET = 0x40000000


@contextlib.contextmanager
def only_loopback() -> Iterator[None]:
    """Moves this thread, and what it starts, into a new network namespace. Needs root."""
    libc = ctypes.CDLL(None, use_errno=True)
    with Path("/proc/thread-self/ns/net").open("rb") as original:
        if libc.unshare(_CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "unshare")
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            if libc.setns(original.fileno(), _CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "setns")


class Program:
    """A process with its output in `log_file`. `with` ends it and its children."""

    def __init__(
        self, log_file: Path, command: Iterable[object], variables: Mapping[str, str]
    ) -> None:
        self._log_file = log_file
        with log_file.open("wb") as log:
            self.process = subprocess.Popen(
                [str(word) for word in command],
                cwd=log_file.parent,
                env={"PATH": os.environ["PATH"], "HOME": str(log_file.parent), **variables},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def __enter__(self) -> Program:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        print(self.log()[-3000:])

    def kill(self) -> None:
        """Ends the program with SIGKILL."""
        if self.process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.communicate()

    def feed(self, lines: Iterable[object]) -> None:
        """Writes lines to its standard input."""
        assert self.process.stdin is not None
        self.process.stdin.write("".join(f"{line}\n" for line in lines).encode())
        self.process.stdin.flush()

    def log(self) -> str:
        """Its output so far."""
        return self._log_file.read_text(errors="replace")

    def wait_for_log(self, pattern: str) -> None:
        """Waits until its output matches."""
        wait_until(lambda: re.search(pattern, self.log()), f"`{pattern}` in {self._log_file}")


def mirror_table(centre: Broker) -> str:
    """A mirror of all topics."""
    keys = f'name = "hq"\nsite = "{SITE}"\nbootstrap = "{centre.bootstrap}"\ntopics = ["*"]\n'
    return f'[[mirror]]\n{keys}target = "{SITE}.{{topic}}"\n'


def values_at(centre: Broker, topic: str) -> list[str]:
    """The values of a gateway's topic that have reached the centre."""
    return [(record.value or b"").decode() for record in read(centre, f"{SITE}.{topic}")]


def wait_for_numbers(centre: Broker, topic: str, pattern: str, count: int) -> list[int]:
    """Waits until the values at the centre have the numbers from 0 to `count` - 1, and no other.

    The group of `pattern` is a number. Returns them in their order, with duplicates.
    """
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        text = "\n".join(values_at(centre, topic))
        numbers = [int(number) for number in re.findall(pattern, text)]
        if set(numbers) == set(range(count)):
            return numbers
        assert time.monotonic() < deadline, f"{topic}: {len(set(numbers))} of {count} readings"
        time.sleep(1)
