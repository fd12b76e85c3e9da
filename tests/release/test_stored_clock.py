"""A clock history with arrival marks (format 1.16) continues in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

import pytest

from support import wait_until
from support.clocks import DAY_SECONDS, YEAR_SECONDS, ClockedBroker

ARCHIVE = Path(__file__).parent / "clock-history.tar.xz"


def shift_to(day):
    return 1_800_000_000 + day * DAY_SECONDS - time.time()


def record(directory):
    """Two records with future timestamps have been stored for three nights."""
    gateway = ClockedBroker(directory)
    gateway.clock.set(shift_to(0))
    with gateway:
        for topic, days in [("short", 2.5), ("long", 5)]:
            gateway.create(topic, days * DAY_SECONDS)
            gateway.write(topic, shift_to(0) + YEAR_SECONDS)
        gateway.stop()
        for day in (1, 2, 3):
            gateway.reboot(shift_to(day))
        assert gateway.log_start("short") == 0
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_stored_records_keep_their_ages(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    gateway = ClockedBroker(tmp_path)
    gateway.clock.set(shift_to(4))
    with gateway:
        wait_until(lambda: gateway.log_start("short") == 1, "retention")
        gateway.wait_for_retention()
        assert gateway.log_start("long") == 0
