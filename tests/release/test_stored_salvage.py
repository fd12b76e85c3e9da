"""The stored copy of a checkpoint and summary of a journal head serve every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, stored
from support.damage import damage
from support.kafka import Connection, Record, batch

ARCHIVE = Path(__file__).parent / "journal-salvage.tar.xz"


def produce(connection, topic, value):
    return connection.produce(topic, 0, batch([Record(None, value, int(time.time() * 1000))]))


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        broker.cli("topic", "create", "t")
        broker.stop()
        broker.start()
        broker.cli("topic", "create", "other")
        with Connection(broker.bootstrap) as connection:
            for topic, value in [("t", b"first"), ("t", b"doomed"), ("other", b"last")]:
                produce(connection, topic, value)
        time.sleep(1)
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_the_copies_and_the_summary_are_read(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    journal = tmp_path / "data/journal"
    damage(journal / "layout", "flipped", 9)
    damage(journal / "shard-000/checkpoint", "empty")
    ring = journal / "shard-000/ring-0000.journal"
    ring.write_bytes(ring.read_bytes().replace(b"doomed", b"------"))
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker, Connection(broker.bootstrap) as client:
        assert produce(client, "t", b"new") == 2
        assert [one.value for one in client.read("t")] == [b"first", b"new"]
        assert [one.value for one in client.read("other")] == [b"last"]
