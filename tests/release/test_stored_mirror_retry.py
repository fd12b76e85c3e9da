"""A queued retry and the spelling of a site (mirror state kinds 6 and 7) hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection

ARCHIVE = Path(__file__).parent / "mirror-retry.tar.xz"
MIRROR = """
[[mirror]]
name = "hq"
bootstrap = ["{bootstrap}"]
site = "Köln"
topics = ["images"]
target = "{{site}}.{{topic}}"
compression = "none"
linger.ms = 0
"""
TARGET = "K_ln-3170c566.images"
LARGE = "x" * 5000


def gateway_of(directory, central):
    return Broker(directory, stored.KEEP_FOREVER, MIRROR.format(bootstrap=central.bootstrap))


def record(directory):
    """The central broker rejects a record, and is down when the retry is requested."""
    with stored.central_broker(directory) as central, gateway_of(directory, central) as gateway:
        central.cli("topic", "create", TARGET, "--partitions=1", "--config=max.message.bytes=1000")
        gateway.cli("topic", "create", "images", "--partitions=1")
        gateway.cli("produce", "images", stdin=LARGE + "\n")
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("dead_letters"), "a dead letter")
        central.stop()
        gateway.cli("mirror", "retry", "hq")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_a_queued_dead_letter_arrives_under_the_stored_label(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with stored.central_broker(tmp_path) as central, gateway_of(tmp_path, central) as gateway:
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("records"), "the retry")
        assert list(stored.contents(central)["topics"]) == [TARGET]
        with Connection(central.bootstrap) as kafka:
            assert [one.value for one in kafka.read(TARGET)] == [LARGE.encode()]
