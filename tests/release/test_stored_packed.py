"""A killed directory with packed segments opens whole in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection, Record, batch

ARCHIVE = Path(__file__).parent / "packed-segments.tar.xz"
START_MS = 1_790_000_000_000
VALUES = [b"reading %d;" % number * 7000 for number in range(20)]


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER | {"storage.pack": "always"}) as broker:
        broker.cli("topic", "create", "t", "-c", "segment.bytes=600000")
        with Connection(broker.bootstrap) as connection:
            for number, value in enumerate(VALUES):
                connection.produce("t", 0, batch([Record(None, value, START_MS + number)]))
        wait_until(lambda: broker.metrics().total("sluice_storage_packed_segments") == 2, "packing")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_packed_segments_are_read_by_offset_and_time(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker, Connection(broker.bootstrap) as reader:
        assert broker.metrics().total("sluice_storage_packed_segments") == 2
        assert [one.value for one in reader.read("t")] == VALUES
        assert reader.offset("t", 0, START_MS + 12) == 12
