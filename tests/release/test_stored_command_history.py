"""Later releases know since when a downlink has been configured (format 1.57).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.device_commands import RULE, TOPIC, commands_until, held_count, mirror_table, send
from support.fault_disk import FaultDisk
from support.producers import produce_at
from support.rules import session
from support.timeline import DAY
from support.wall_clock import WallClock

ARCHIVE = Path(__file__).parent / "command-history.tar.xz"
SETTINGS = stored.KEEP_FOREVER | {"mqtt.publish.rules": RULE}
JANUARY_2025_MS = 1_735_689_600_000


def record(directory):
    """The gateway has never reached its centre. It runs on FUSE, whose inode numbers do not
    count, so the archive is not taken for a restored backup."""
    clock = WallClock(directory)
    clock.set(JANUARY_2025_MS / 1000 + DAY - time.time(), is_synchronized=True)
    disk = FaultDisk(directory)
    gateway = Broker(disk.mount, SETTINGS, mirror_table("127.0.0.1:1", topics=[]))
    gateway.prefix = ["env", *(f"{key}={text}" for key, text in clock.environment.items())]
    with gateway:
        session(gateway, "valve", "cmd/valve").disconnect()
        wait_until(lambda: "connection to the centre failed" in gateway.log(), "the downlink")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")
    disk.detach()


@pytest.mark.default
def test_only_a_command_from_before_the_stored_moment_is_held(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TOPIC)
        produce_at(centre, TOPIC, b"old", JANUARY_2025_MS)
        send(centre, "new")
        with Broker(tmp_path, SETTINGS, mirror_table(centre.bootstrap, topics=[])) as gateway:
            assert commands_until(session(gateway, "valve"), "new") == ["new"]
            assert held_count(gateway) == 1
