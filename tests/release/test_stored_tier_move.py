"""A snapshot that was stopped while it moved to another site name (format 1.20) completes the move.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import io
import shutil
import tarfile
from pathlib import Path

from support import Broker, stored, tiered
from support.s3 import Bucket

ARCHIVE = Path(__file__).parent / "tier-move.tar.xz"
VALUES = [str(number).ljust(40_000, ".") for number in range(4)]


def record(directory):
    with Bucket(directory) as bucket:
        copy = Broker(directory / "copy", bucket.settings)
        with Broker(directory, bucket.settings) as broker:
            tiered.create(broker, "t", retention_ms=-1)
            for value in VALUES:
                broker.cli("topic", "produce", "t", stdin=value)
            broker.cli("tier", "flush")
            broker.stop()
            shutil.copytree(broker.data_dir, copy.data_dir)
            broker.start()
            broker.cli("topic", "produce", "t", stdin="later")
            broker.cli("tier", "flush")
        bucket.fault = lambda method, key: "down" if method == "PUT" and "/logs/" in key else None
        with copy:
            tiered.wait_for_status(copy, "that this broker lacks")
            copy.admin("POST", "/tier/claim?site=two")
            tiered.wait_for_status(copy, "which waits")
            copy.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(copy.data_dir, "data")
        for key, content in sorted(bucket.objects.items()):
            member = tarfile.TarInfo(f"bucket/{key}")
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))


def test_a_stored_move_is_completed(tmp_path):
    with Bucket(tmp_path) as bucket, tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path, [one for one in archive if one.name.startswith("data")])
        for one in archive:
            if one.name.startswith("bucket/"):
                bucket.objects[one.name.removeprefix("bucket/")] = archive.extractfile(one).read()
        with Broker(tmp_path, bucket.settings | stored.KEEP_FOREVER) as broker:
            broker.cli("tier", "flush")
            assert broker.admin_json("/tier")["site"].endswith("two/")
            assert [one.decode() for _, one in tiered.consume(broker.bootstrap, "t")] == VALUES
