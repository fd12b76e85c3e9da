"""Later releases know the header of an unused journal file (format 1.82).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored
from support.kafka import Connection
from support.waiting import wait_until

ARCHIVE = Path(__file__).parent / "unused-journal-file.tar.xz"
UNUSED_FILE = "journal/shard-000/ring-0001.journal"


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        broker.cli("topic", "create", "t")
        broker.cli("produce", "t", stdin="reading\n")
        path = broker.data_dir / UNUSED_FILE
        wait_until(lambda: path.exists() and path.read_bytes().startswith(b"SLUNUSED"), "a header")
        broker.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


def test_a_stored_unused_file_is_not_searched(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="tar")
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker, Connection(broker.bootstrap) as reader:
        file_bytes = (broker.data_dir / UNUSED_FILE).stat().st_size
        assert broker.metrics().total("sluice_disk_read_bytes_total") < 1.5 * file_bytes
        assert [one.value for one in reader.read("t")] == [b"reading"]
