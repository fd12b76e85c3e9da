"""Later releases know that a backlog was older than the centre's retention (format 1.84).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

from support import stored, wait_until
from support.producers import produce_at
from support.stored_receipts import DAY_MS, gateway_of, lanes
from support.verification import advised_commands

ARCHIVE = Path(__file__).parent / "overdue-backlog.tar.xz"


def record(directory):
    """The centre keeps seven days, and has not yet deleted a record that is ten days old."""
    with stored.central_broker(directory) as central, gateway_of(directory, central) as gateway:
        central.cli("topic", "create", "old", "--partitions=1", "-c", "retention.ms=7d")
        gateway.cli("topic", "create", "old", "--partitions=1")
        produce_at(gateway, "old", b"reading", round(time.time() * 1000) - 10 * DAY_MS)
        wait_until(lambda: lanes(gateway, "cursor") == {"old": 1}, "the acknowledgement")
        gateway.stop()
        central.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "gateway/data")
        archive.add(central.data_dir, "central/data")


def test_the_deletion_of_the_stored_backlog_is_reported(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="tar")
    with stored.central_broker(tmp_path) as central:
        central.cli("topic", "trim", "old", "--offset", "end")
        with gateway_of(tmp_path, central) as gateway:
            commands = wait_until(lambda: advised_commands(gateway), "the warning")
            assert commands == ["mirror replay hq --topic old --from lost"]
