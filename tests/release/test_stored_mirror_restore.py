"""The target marker of a lane and the anchor of a downlink (format 1.3) hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import shutil
import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection

ARCHIVE = Path(__file__).parent / "mirror-restore.tar.xz"
MIRROR = """
[[mirror]]
name = "hq"
bootstrap = ["{bootstrap}"]
site = "plant-7"
topics = ["events"]
linger.ms = 0
downlink.topics = ["commands"]
"""
# The time after which a cursor is stored, and a margin.
CURSOR_SECONDS = 6


def gateway_of(directory, central):
    tables = MIRROR.format(bootstrap=central.bootstrap)
    return Broker(directory / "gateway", stored.KEEP_FOREVER, tables)


def central_of(directory):
    return Broker(directory / "central", stored.KEEP_FOREVER)


def values(broker, topic):
    with Connection(broker.bootstrap) as kafka:
        return [one.value.decode() for one in kafka.read(topic)]


def wait_for_records(gateway, up, down):
    def has_both():
        status = stored.mirror_status(gateway, "hq")
        return (status.get("records"), status.get("downlink", {}).get("records")) == (up, down)

    wait_until(has_both, "the records")


def record(directory):
    """The central broker is stored from before the second command. The second event is forwarded
    after a restart, so the lane's marker is 2."""
    with central_of(directory) as central, gateway_of(directory, central) as gateway:
        central.cli("topic", "create", "commands", "--partitions=1")
        central.cli("produce", "commands", stdin="kept\n")
        gateway.cli("topic", "create", "events", "--partitions=1")
        gateway.cli("produce", "events", stdin="one\n")
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("records"), "the first event")
        gateway.cli("mirror", "pause", "hq")
        gateway.cli("produce", "events", stdin="two\n")
        gateway.stop()
        gateway.start()
        gateway.cli("mirror", "resume", "hq")
        wait_until(lambda: len(values(central, "events")) == 2, "the events")
        time.sleep(CURSOR_SECONDS)
        central.stop()
        shutil.copytree(central.data_dir, directory / "backup")
        central.start()
        central.cli("produce", "commands", stdin="lost\n")
        wait_until(lambda: len(values(gateway, "commands")) == 2, "the commands")
        time.sleep(CURSOR_SECONDS)
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "gateway/data")
        archive.add(directory / "backup", "central/data")


@pytest.mark.default
def test_the_stored_anchor_reveals_a_restored_centre_and_the_lane_continues(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with central_of(tmp_path) as central:
        central.cli("produce", "commands", stdin="new\nnewer\n")
        with gateway_of(tmp_path, central) as gateway:
            gateway.cli("produce", "events", stdin="three\n")
            wait_for_records(gateway, 1, 2)
            assert values(gateway, "commands") == ["kept", "lost", "new", "newer"]
            assert values(central, "events") == ["one", "two", "three"]
