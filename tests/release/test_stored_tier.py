"""A tiered topic and its objects (format 3.3) hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest
from confluent_kafka import Producer

from support import Broker, stored, tiered, wait_until
from support.s3 import Bucket

ARCHIVE = Path(__file__).parent / "tiered-topic.tar.xz"
COUNT = 40


def value(number):
    return str(number).encode().ljust(40_000, b".")


def record(directory):
    """More objects than one level of the index has, an aborted transaction and a trim."""
    with Bucket(directory) as bucket:
        with Broker(directory, bucket.settings | stored.KEEP_FOREVER) as broker:
            tiered.create(broker, "t")
            producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "a"})
            producer.init_transactions()
            for number in range(COUNT):
                producer.begin_transaction()
                producer.produce("t", value(number), timestamp=1000 + number)
                producer.flush()
                producer.abort_transaction() if number == 5 else producer.commit_transaction()
                end = 2 * number + 1
                wait_until(lambda at=end: tiered.offset(broker, "t", -5) == at, "the upload")
            broker.cli("topic", "trim", "t", "--offset", 4)
            wait_until(lambda: not bucket.log_keys()[-1].endswith("-2"), "the deletion")
            broker.stop()
        for key, content in bucket.objects.items():
            (directory / "bucket" / key).parent.mkdir(parents=True, exist_ok=True)
            (directory / "bucket" / key).write_bytes(content)
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")
        archive.add(directory / "bucket", "bucket")


@pytest.mark.default
def test_a_stored_tiered_topic_is_read_and_continued(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Bucket(tmp_path) as bucket:
        files = (path for path in (tmp_path / "bucket").rglob("*") if path.is_file())
        bucket.objects = {
            str(one.relative_to(tmp_path / "bucket")): one.read_bytes() for one in files
        }
        with Broker(tmp_path, bucket.settings | stored.KEEP_FOREVER) as broker:
            assert tiered.offset(broker, "t", tiered.EARLIEST_LOCAL) > 70
            expected = [(2 * number, value(number)) for number in range(2, COUNT) if number != 5]
            assert tiered.consume(broker.bootstrap, "t") == expected
            tiered.fill(broker, "t", range(20))
            wait_until(lambda: tiered.offset(broker, "t", -5) == 2 * COUNT + 19, "an upload")
