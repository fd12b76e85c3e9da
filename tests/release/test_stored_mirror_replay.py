"""A replay that was requested (mirror state kind 10) is carried out by later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import json
import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection

ARCHIVE = Path(__file__).parent / "mirror-replay.tar.xz"
MIRROR = """
[[mirror]]
name = "hq"
bootstrap = ["{bootstrap}"]
site = "plant"
topics = ["events"]
linger.ms = 0
"""


def gateway_of(directory, central):
    return Broker(directory, stored.KEEP_FOREVER, MIRROR.format(bootstrap=central.bootstrap))


def record(directory):
    """Five records are mirrored; the last three are to be sent again by a paused mirror."""
    with stored.central_broker(directory) as central, gateway_of(directory, central) as gateway:
        gateway.cli("topic", "create", "events", "--partitions=1")
        gateway.cli("produce", "events", stdin="a\nb\nc\nd\ne\n")
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("records") == 5, "the records")
        gateway.cli("mirror", "pause", "hq")
        gateway.cli("mirror", "replay", "hq", "--topic=events", "--from=2")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_a_stored_replay_is_shown_and_sent(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with stored.central_broker(tmp_path) as central, gateway_of(tmp_path, central) as gateway:
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("lanes"), "the partition")
        [replay] = json.loads(gateway.cli("mirror", "status", "--output=json").stdout)["replays"]
        assert (replay["first_offset"], replay["end_offset"], replay["remaining"]) == (2, 5, 3)
        gateway.cli("mirror", "resume", "hq")
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("records") == 3, "the replay")
        with Connection(central.bootstrap) as kafka:
            assert [one.value for one in kafka.read("events")] == [b"c", b"d", b"e"]
