"""The time of a test's brokers, in which weeks can be skipped."""

import ctypes
import mmap
import subprocess
import time
from pathlib import Path

MINUTE, HOUR, DAY, WEEK = 60, 3600, 86_400, 604_800


class Timeline:
    """One time for all processes that start with `environment`."""

    def __init__(self, directory):
        self._library, self._path = directory / "timeline.so", directory / "timeline"
        source = Path(__file__).with_suffix(".c")
        flags = ["-O1", "-Wall", "-Werror", "-shared", "-fPIC"]
        subprocess.run(["cc", *flags, "-o", self._library, source, "-ldl"], check=True)
        self._path.write_bytes(bytes(8))
        with self._path.open("r+b") as file:
            self._skipped = ctypes.c_int64.from_buffer(mmap.mmap(file.fileno(), 8))

    def environment(self, wall_clock=None):
        """With a `WallClock`, the process's wall clock can also be wrong."""
        own = wall_clock.environment if wall_clock else {}
        libraries = f"{self._library} {own.get('LD_PRELOAD', '')}"
        return own | {"LD_PRELOAD": libraries, "TIMELINE": str(self._path)}

    @property
    def skipped_seconds(self):
        return self._skipped.value

    def skip(self, seconds):
        self._skipped.value += int(seconds)

    def now(self):
        """Seconds since 1970."""
        return time.time() + self.skipped_seconds
