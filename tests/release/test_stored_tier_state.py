"""A site is restored from stored objects by every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import io
import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, page, stored, tiered, wait_until
from support.s3 import Bucket

ARCHIVE = Path(__file__).parent / "tier-state.tar.xz"


def record(directory):
    with Bucket(directory) as bucket, Broker(directory, bucket.settings) as broker:
        tiered.create(broker, "t", retention_ms=-1)
        tiered.fill(broker, "t", range(40))
        page.commit(broker.bootstrap, "readers", "t", 50)
        broker.cli("user", "create", "ada", stdin="correct horse\n")
        later_ms = time.time() * 1000 + 3000
        wait_until(lambda: (broker.admin_json("/tier")["state_saved_at_ms"] or 0) > later_ms, "it")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for key, content in sorted(bucket.objects.items()):
            member = tarfile.TarInfo(key)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))


@pytest.mark.default
def test_the_state_object_is_read(tmp_path):
    with Bucket(tmp_path) as bucket, tarfile.open(ARCHIVE) as archive:
        bucket.objects |= {one.name: archive.extractfile(one).read() for one in archive}
        broker = Broker(tmp_path, bucket.settings | stored.KEEP_FOREVER)
        report = broker.cli("tier", "restore", "--config", broker.write_config()).stdout
        assert "OFFSETS-MOVED-BACK 1" in " ".join(report.split())
        with broker:
            tiered.assert_whole(broker, "t", 40)
            assert "ada" in broker.cli("user", "list").stdout
