"""The stored record of a compaction still shows, in every later release, that a segment is lost.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, stored
from support.kafka import Connection, Record, batch

ARCHIVE = Path(__file__).parent / "compaction-switch.tar.xz"
KEYS = [b"key%d" % number for number in range(12)]
VALUE = b"v" * 400_000


def segments(data_dir):
    return sorted(data_dir.glob("logs/t-0*/*.log"))


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        configs = ["-c", "cleanup.policy=compact", "-c", "segment.bytes=1048576"]
        broker.cli("topic", "create", "t", *configs, "-c", "min.cleanable.dirty.ratio=0.01")
        with Connection(broker.bootstrap) as connection:
            for key in KEYS:
                now = int(time.time() * 1000)
                connection.produce("t", 0, batch([Record(key, b"replaced", now)]))
                connection.produce("t", 0, batch([Record(key, VALUE, now)]))
            while sum(one.value != VALUE for one in connection.read("t")) > 3:
                time.sleep(0.2)
        time.sleep(1)
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
@pytest.mark.parametrize("is_lost", [False, True])
def test_the_record_of_a_switch_is_read(tmp_path, is_lost):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    lost = segments(tmp_path / "data")[1]
    if is_lost:
        lost.unlink()
    settings = {**stored.KEEP_FOREVER, "storage.on.corruption": "halt"}
    with Broker(tmp_path, settings) as broker, Connection(broker.bootstrap) as reader:
        assert broker.metrics().total("sluice_partitions_stopped") == is_lost
        if not is_lost:
            assert [one.key for one in reader.read("t") if one.value == VALUE] == KEYS
