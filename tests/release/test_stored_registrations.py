"""Later releases know which topics a mirror reads, and which are forgotten (mirror state kind 14).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.readers import mirror_table, wait_for_readers

ARCHIVE = Path(__file__).parent / "mirror-registrations.tar.xz"


def record(directory):
    """The topic `empty` has a registration and no cursor; `forgotten` has a cursor."""
    with Broker(directory, stored.KEEP_FOREVER, mirror_table(topic="*")) as gateway:
        gateway.cli("topic", "create", "empty", "forgotten", "--partitions=1")
        gateway.cli("produce", "forgotten", stdin="a\n")
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("link") == "down", "the mirror")
        gateway.stop()
        gateway.tables = ""
        gateway.start()
        wait_for_readers(gateway, "orphaned_topics", mirror=["empty", "forgotten"])
        gateway.cli("mirror", "forget", "hq", "--topic=forgotten")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_only_the_registered_topic_is_held_until_it_is_forgotten(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as gateway:
        wait_for_readers(gateway, "orphaned_topics", mirror=["empty"])
        gateway.cli("mirror", "forget", "hq")
        assert gateway.admin_json("/readers")["readers"] == []
