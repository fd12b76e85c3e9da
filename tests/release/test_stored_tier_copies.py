"""A bucket with a challenge and the state's second copies (format 1.20) is read by later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import io
import shutil
import tarfile
from pathlib import Path

from support import Broker, stored, tiered, wait_until
from support.s3 import Bucket

ARCHIVE = Path(__file__).parent / "tier-copies.tar.xz"


def record(directory):
    with Bucket(directory) as bucket:
        with Broker(directory, bucket.settings) as broker:
            tiered.create(broker, "t", retention_ms=-1)
            tiered.fill(broker, "t", range(20))
            broker.cli("tier", "flush")
        copy = Broker(directory / "copy", bucket.settings | {"tier.upload.interval": "1h"})
        shutil.copytree(broker.data_dir, copy.data_dir)
        with copy:
            tiered.wait_for_status(copy, "was copied or moved")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for key, content in sorted(bucket.objects.items()):
            member = tarfile.TarInfo(key)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))


def test_the_second_copies_restore_the_site_and_the_challenge_is_deleted(tmp_path):
    with Bucket(tmp_path) as bucket, tarfile.open(ARCHIVE) as archive:
        kept = [one for one in archive if "/state/" not in one.name or one.name.endswith(".copy")]
        bucket.objects |= {one.name: archive.extractfile(one).read() for one in kept}
        (challenge,) = (key for key in bucket.objects if "/challenge/" in key)
        broker = Broker(tmp_path, bucket.settings | stored.KEEP_FOREVER)
        broker.cli("tier", "restore", "--config", broker.write_config())
        with broker:
            tiered.assert_whole(broker, "t", 20)
            wait_until(lambda: challenge not in bucket.objects, "the deletion of the challenge")
