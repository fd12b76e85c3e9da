"""A stored journal head still proves, in every later release, that a journal has lost its end.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, stored
from support.damage import damage
from support.kafka import Connection, Record, batch

ARCHIVE = Path(__file__).parent / "journal-head.tar.xz"
VALUES = [b"large" * 15_000, b"small", b"last"]


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        broker.cli("topic", "create", "t")
        with Connection(broker.bootstrap) as connection:
            for value in VALUES:
                connection.produce("t", 0, batch([Record(None, value, int(time.time() * 1000))]))
        time.sleep(1)
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
@pytest.mark.parametrize("is_cut", [False, True])
def test_the_head_of_a_killed_broker_is_read(tmp_path, is_cut):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    ring = tmp_path / "data/journal/shard-000/ring-0000.journal"
    if is_cut:
        damage(ring, "zeroed", ring.read_bytes().rindex(b"SLJ1"))
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker, Connection(broker.bootstrap) as reader:
        assert [one.value for one in reader.read("t")] == VALUES[: 2 if is_cut else 3]
        assert broker.metrics().total("sluice_journal_incomplete") == is_cut
