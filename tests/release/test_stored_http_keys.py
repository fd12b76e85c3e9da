"""The counters of HTTP devices (format 1.10) hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.http_ingest import Http, listen

ARCHIVE = Path(__file__).parent / "http-keys.tar.xz"
COUNTER = 1_777_645_800_000


def post(broker, key):
    return Http(listen(broker)).post("/topics/t", "x", {"Idempotency-Key": key})


def record(directory):
    broker = Broker(directory, stored.KEEP_FOREVER)
    listen(broker)
    with broker:
        post(broker, f"checkpointed:{COUNTER}")
        broker.stop()
        broker.start()
        post(broker, "journaled")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_stored_counters_are_recognised(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    broker = Broker(tmp_path, stored.KEEP_FOREVER)
    listen(broker)
    with broker:
        keys = [f"checkpointed:{COUNTER}", "journaled", f"checkpointed:{COUNTER + 1}"]
        assert [post(broker, key).json["offset"] for key in keys] == [0, 1, 2]
