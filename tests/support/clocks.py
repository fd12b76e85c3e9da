"""A single broker whose wall clock a test sets."""

import time
from collections.abc import Mapping
from pathlib import Path

from support.wall_clock import WallClock

from .broker import Broker
from .kafka import EARLIEST, Connection, Record, batch
from .waiting import wait_until

DAY_SECONDS = 86_400
YEAR_SECONDS = 365 * DAY_SECONDS


class ClockedBroker(Broker):
    """Checks retention ten times per second."""

    def __init__(self, directory: Path, settings: Mapping[str, object] | None = None) -> None:
        super().__init__(directory, {**(settings or {}), "log.retention.check.interval.ms": 100})
        self.clock = WallClock(directory)
        self.prefix = ["env", *(f"{key}={text}" for key, text in self.clock.environment.items())]

    def reboot(self, shift_seconds: float) -> None:
        """Kills the broker, and starts it with its clock this far from the true time."""
        self.kill()
        self.clock.set(shift_seconds)
        self.start()

    def create(self, topic: str, retention_seconds: float) -> None:
        """A topic with one partition."""
        self.cli("topic", "create", topic, "-c", f"retention.ms={int(retention_seconds * 1000)}")

    def write(self, topic: str, shift_seconds: float | None = None) -> None:
        """One record, stamped this far from the true time, or else by the broker's clock."""
        shift_seconds = self.clock.shift if shift_seconds is None else shift_seconds
        record = Record(None, b"21.5", int((time.time() + shift_seconds) * 1000))
        with Connection(self.bootstrap) as kafka:
            kafka.produce(topic, 0, batch([record]))

    def log_start(self, topic: str) -> int:
        """The first offset that is not deleted."""
        with Connection(self.bootstrap) as kafka:
            return kafka.offset(topic, 0, EARLIEST)

    def wait_for_retention(self) -> None:
        """Returns when a retention check has visited all partitions of a broker with one shard."""
        topic = f"probe-{time.monotonic_ns()}"
        self.create(topic, 0.001)
        for end in (1, 2):
            self.write(topic)
            wait_until(lambda end=end: self.log_start(topic) == end, "a retention check")
