"""A killed directory with a list of lost offsets opens whole in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.kafka import Connection, Record, batch

ARCHIVE = Path(__file__).parent / "lost-offsets.tar.xz"


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        broker.cli("topic", "create", "t")
        with Connection(broker.bootstrap) as connection:
            for value in (b"first", b"second", b"third"):
                connection.produce("t", 0, batch([Record(None, value, -1)]))
        broker.stop()
        (segment,) = broker.data_dir.glob("logs/t-0*/*.log")
        segment.write_bytes(segment.read_bytes().replace(b"second", b"Second"))
        broker.start()
        with Connection(broker.bootstrap) as connection:
            connection.read("t")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_the_loss_is_known_before_any_read(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker, Connection(broker.bootstrap) as reader:
        assert "t/0 at offset 1" in broker.cli("status", "--output", "json", check=False).stdout
        assert [one.value for one in reader.read("t")] == [b"first", b"third"]
        assert broker.metrics().total("sluice_storage_lost_offsets") == 1
