"""A wall clock that a test sets, for the processes that start with it."""

import pathlib
import subprocess
import time
import uuid

HERE = pathlib.Path(__file__).resolve().parent


class WallClock:
    """The wall clock of a gateway that starts with it, as seconds beside the true one."""

    def __init__(self, directory):
        self.path = directory / "wall_clock"
        library = directory / "wall_clock.so"
        subprocess.run(["cc", "-O1", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library,
                        HERE / "wall_clock.c"], check=True)
        self.environment = {"LD_PRELOAD": str(library), "WALL_CLOCK": str(self.path)}
        self._boot_id = directory / "boot_id"
        self.environment["BOOT_ID"] = str(self._boot_id)
        self.set(0)

    def boot(self, shift):
        """The next process runs in a new boot of the machine, which starts with this clock."""
        self._boot_id.write_text(f"{uuid.uuid4()}\n")
        self.set(shift)

    def synchronize(self):
        """A time service sets the true time, and keeps the clock."""
        self.set(0, is_synchronized=True)

    def set(self, shift, is_synchronized=False):
        self.shift = int(shift)
        fresh = self.path.with_suffix(".new")
        fresh.write_text(f"{self.shift} synchronized" if is_synchronized else str(self.shift))
        fresh.rename(self.path)

    def now_ms(self):
        """What a sensor stamps that has its time from the gateway."""
        return max(1, int((time.time() + self.shift) * 1000))
