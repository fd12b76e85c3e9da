"""A killed directory with compressed journal commits opens whole in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.kafka import Connection, Record, batch

ARCHIVE = Path(__file__).parent / "compressed-commits.tar.xz"
FLASH = stored.KEEP_FOREVER | {"storage.flash": "on"}
VALUES = [b"reading %d;" % number * 2000 for number in range(5)]


def fill(broker):
    """Returns whether the commits of VALUES were compressed."""
    for topic in ("filler", "t"):
        broker.cli("topic", "create", topic)
    with Connection(broker.bootstrap) as connection:
        # The ring grows to its size.
        for _ in range(500):
            connection.produce("filler", 0, batch([Record(None, bytes(60_000), -1)]))
        broker.cli("topic", "delete", "filler")
        before = broker.metrics().total("sluice_storage_journal_bytes_total")
        for value in VALUES:
            connection.produce("t", 0, batch([Record(None, value, -1)]))
    written = broker.metrics().total("sluice_storage_journal_bytes_total") - before
    return written < sum(map(len, VALUES))


def record(directory):
    with Broker(directory, FLASH) as broker:
        assert fill(broker)
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


def unpack(directory):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(directory)
    return Broker(directory, stored.KEEP_FOREVER)


def values(broker):
    with Connection(broker.bootstrap) as reader:
        return [one.value for one in reader.read("t")]


@pytest.mark.default
def test_compressed_commits_are_replayed_on_any_disk(tmp_path):
    with unpack(tmp_path) as broker:
        assert values(broker) == VALUES


@pytest.mark.parametrize("first", ["on", "off"])
def test_only_a_directory_that_was_created_on_flash_compresses(tmp_path, first):
    with Broker(tmp_path, FLASH | {"storage.flash": first, "memory": "500M"}) as broker:
        broker.stop()
        broker.settings |= FLASH
        broker.start()
        assert fill(broker) == (first == "on")
