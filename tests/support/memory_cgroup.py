"""A memory cgroup around one broker, as `tests/benchmark/src/cgroup.rs` has one: the kernel says whether
it fits, page cache and anonymous memory included."""

import os
import pathlib
import time

ROOT = pathlib.Path("/sys/fs/cgroup")


def why_not():
    """Why there can be none here; None if it can."""
    try:
        MemoryCgroup(f"sluice-probe-{os.getpid()}", 1 << 30).remove()
    except OSError as error:
        return str(error)
    return None


class MemoryCgroup:
    """A cgroup with a limit; version 1 or 2 of the interface."""

    def __init__(self, name, limit_bytes):
        one = ROOT / "memory"
        self.is_version_1, self.limit_bytes = one.is_dir(), limit_bytes
        if not self.is_version_1:
            (ROOT / "cgroup.subtree_control").write_text("+memory")
        self.path = (one if self.is_version_1 else ROOT) / name
        self.path.mkdir()
        limit = "memory.limit_in_bytes" if self.is_version_1 else "memory.max"
        (self.path / limit).write_text(str(limit_bytes))

    def prefix(self):
        """In front of a command: it runs in the cgroup."""
        enter = f'echo $$ > {self.path}/cgroup.procs && exec "$@"'
        return ["sh", "-c", enter, "sh"]

    def oom_kills(self):
        """Processes that the kernel killed for lack of memory."""
        events = "memory.oom_control" if self.is_version_1 else "memory.events"
        lines = (self.path / events).read_text().splitlines()
        return next((int(line.split()[1]) for line in lines if line.startswith("oom_kill ")), 0)

    def peak_bytes(self):
        """The highest usage, with the page cache."""
        name = "memory.max_usage_in_bytes" if self.is_version_1 else "memory.peak"
        return int((self.path / name).read_text())

    def count_sockets(self):
        """Version 1 counts socket buffers apart from its limit, and only if they have their own."""
        if self.is_version_1:
            (self.path / "memory.kmem.tcp.limit_in_bytes").write_text(str(1 << 40))

    def socket_peak_bytes(self):
        """The most socket buffers that the limit has not covered, after `count_sockets`."""
        if not self.is_version_1:
            return 0
        return int((self.path / "memory.kmem.tcp.max_usage_in_bytes").read_text())

    def held_bytes(self):
        """What the kernel cannot reclaim: anonymous memory, its own objects and socket buffers."""
        rows = (line.split() for line in (self.path / "memory.stat").read_text().splitlines())
        figures = {name: int(value) for name, value in rows}
        if not self.is_version_1:
            kernel_bytes = figures["kernel"] - figures["slab_reclaimable"]
            return figures["anon"] + kernel_bytes + figures["sock"]
        own_bytes = figures["rss"] + int((self.path / "memory.kmem.tcp.usage_in_bytes").read_text())
        kernel_usage = self.path / "memory.kmem.usage_in_bytes"
        # Version 1 does not say which objects are caches, such as the inodes of closed files.
        if own_bytes + int(kernel_usage.read_text()) >= self.limit_bytes:
            (self.path / "memory.force_empty").write_text("1")
        return own_bytes + int(kernel_usage.read_text())

    def processes(self):
        return [int(line) for line in (self.path / "cgroup.procs").read_text().split()]

    def remove(self):
        # A killed process leaves its cgroup when the kernel has let go of its ring.
        deadline = time.monotonic() + 5
        while True:
            try:
                return self.path.rmdir()
            except OSError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.02)
