"""A killed directory with a loss list opens whole in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, free_port, stored
from support.kafka import Connection, Record, batch
from support.losses import entries, mirror_table

ARCHIVE = Path(__file__).parent / "losses.tar.xz"


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER, mirror_table(f"127.0.0.1:{free_port()}")) as broker:
        broker.cli("topic", "create", "t")
        with Connection(broker.bootstrap) as connection:
            connection.produce("t", 0, batch([Record(None, b"reading", 1_700_000_000_000)] * 5))
        broker.cli("topic", "trim", "t", "--offset", 2)
        broker.stop()
        broker.start()
        broker.cli("topic", "delete", "t")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_the_entries_of_checkpoint_and_journal_are_read(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker:
        assert entries(broker) == {
            ("t", 0, 1, "mirror", "hq", "trim", "lost"),
            ("t", 2, 4, "mirror", "hq", "topic_deleted", "lost"),
        }
