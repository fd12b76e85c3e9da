"""A disk with the timing of an SD card, and the bare writer that shows its limits.

The card is ext4 on a loop device whose image lies on tests/rust/faultfs, which delays each request.
So every broker meets a real file system, with its page cache, direct I/O and journal.
"""

import contextlib
import mmap
import os
import socket
import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from support.waiting import PATIENCE_SECONDS, wait_until

IMAGE_BYTES = 2 << 30
BLOCK_BYTES = 4096
SECTOR_BYTES = 512
BARE_FILE_BYTES = 8 << 20
CGROUPS = Path("/sys/fs/cgroup")


class Timing(NamedTuple):
    """The arguments of the `slow` command of faultfs."""

    flush_us: int
    random_write_us: int
    bytes_per_second: int


class Pauses(NamedTuple):
    """The arguments of the `pause` command of faultfs: a card that collects garbage."""

    every_bytes: int
    shortest_ms: int
    longest_ms: int


UNLIMITED = Timing(0, 0, 0)


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, timeout=PATIENCE_SECONDS).strip()


class Card:
    """A mounted card. It is fast until `set_timing`, so that preparing a cell takes no time."""

    def __init__(self, mount: Path, device: str, control: socket.socket) -> None:
        self.mount = mount
        self._statistics = Path("/sys/block", Path(device).name, "stat")
        self._control = control

    def set_timing(self, timing: Timing) -> None:
        """Also ends the pauses."""
        self._tell("slow", timing)

    def set_pauses(self, pauses: Pauses) -> None:
        self._tell("pause", pauses)

    def _tell(self, command: str, numbers: tuple[int, ...]) -> None:
        self._control.sendall(f"{command} {' '.join(map(str, numbers))}\n".encode())
        with self._control.makefile() as answers:
            answer = answers.readline()
        if answer != "ok\n":
            raise RuntimeError(f"faultfs refused `{command}`: {answer!r}")

    def sync(self) -> None:
        run("sync", "--file-system", self.mount)

    def slow_down(self, timing: Timing) -> None:
        self.sync()
        self.set_timing(timing)

    def flushes(self) -> int:
        return int(self._statistics.read_text().split()[15])

    def read_bytes(self) -> int:
        return int(self._statistics.read_text().split()[2]) * SECTOR_BYTES

    def written_bytes(self) -> int:
        return int(self._statistics.read_text().split()[6]) * SECTOR_BYTES


@contextlib.contextmanager
def mounted_card(directory: Path) -> Iterator[Card]:
    backing, fuse, mount = directory / "backing", directory / "fuse", directory / "card"
    for one in (backing, fuse, mount):
        one.mkdir(parents=True)
    with (backing / "image").open("wb") as image:
        image.truncate(IMAGE_BYTES)
    eager = "lazy_itable_init=0,lazy_journal_init=0"
    run("mkfs.ext4", "-q", "-F", "-b", str(BLOCK_BYTES), "-E", eager, backing / "image")
    with contextlib.ExitStack() as stack:
        # A disk does not wait for a CPU, and Ctrl-C must not end it before it is unmounted. The
        # socket's path is relative because it may have only 107 bytes.
        command = ["nice", "-n", "-20", os.environ["FAULTFS"], "backing", "fuse", "control"]
        process = subprocess.Popen(command, cwd=directory, start_new_session=True)
        # faultfs cannot unmount itself while the kernel is still detaching the loop device.
        stack.callback(subprocess.call, ["umount", "--lazy", str(fuse)], stderr=subprocess.DEVNULL)
        stack.callback(process.wait, PATIENCE_SECONDS)
        wait_until(lambda: fuse.is_mount() or process.poll() is not None, "faultfs to mount")
        control = stack.enter_context(socket.socket(socket.AF_UNIX))
        with contextlib.chdir(directory):
            control.connect("control")
        stack.callback(control.sendall, b"stop\n")
        device = run("losetup", "--find", "--show", "--direct-io=on", fuse / "image")
        try:
            run("mount", "-o", "noatime", device, mount)
            stack.callback(run, "umount", "--lazy", mount)
        finally:
            # A device in use is detached when it is unmounted.
            run("losetup", "--detach", device)
        card = Card(mount, device, control)
        stack.callback(card.set_timing, UNLIMITED)
        yield card


@contextlib.contextmanager
def throttled(card: Card, pid: int, per_second: int, bytes_per_second: int) -> Iterator[None]:
    """Limits the writes of one process to the card with a cgroup of its own."""
    device = card.mount.stat().st_dev
    name = f"{os.major(device)}:{os.minor(device)}"
    if (CGROUPS / "blkio").is_dir():
        controller, root = "blkio", CGROUPS / "blkio"
        limits = {
            "blkio.throttle.write_iops_device": f"{name} {per_second}",
            "blkio.throttle.write_bps_device": f"{name} {bytes_per_second}",
        }
    else:
        controller, root = "", CGROUPS
        limits = {"io.max": f"{name} wiops={per_second} wbps={bytes_per_second}"}
    lines = (line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    before = next(root / path[1:] for _, controllers, path in lines if controllers == controller)
    group = (before if controller else root) / f"sluice-card-{pid}"
    group.mkdir()
    try:
        for file, limit in limits.items():
            (group / file).write_text(limit)
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            (before / "cgroup.procs").write_text(str(pid))
        group.rmdir()


@contextlib.contextmanager
def bare_file(card: Card, timing: Timing) -> Iterator[int]:
    """A file on the slow card whose writes are durable and change no metadata."""
    path = card.mount / "bare"
    path.write_bytes(bytes(BARE_FILE_BYTES))
    card.slow_down(timing)
    descriptor = os.open(path, os.O_WRONLY | os.O_DIRECT | os.O_DSYNC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def write_durably(descriptor: int, length: int, count: int) -> None:
    """Sequential writes of `length` bytes from the start, rounded up to whole sectors."""
    length += -length % SECTOR_BYTES
    with mmap.mmap(-1, length) as aligned:
        for index in range(count):
            os.pwrite(descriptor, aligned, index * length)


def durable_write_seconds(descriptor: int, length: int, seconds: float) -> float:
    """The median time of sequential writes of `length` bytes, rounded up to whole sectors."""
    length += -length % SECTOR_BYTES
    times: list[float] = []
    with mmap.mmap(-1, length) as aligned:
        while sum(times) < seconds or len(times) < 3:
            offset = len(times) % (BARE_FILE_BYTES // length) * length
            started = time.perf_counter()
            os.pwrite(descriptor, aligned, offset)
            times.append(time.perf_counter() - started)
    return statistics.median(times)
