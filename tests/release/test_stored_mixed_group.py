"""A group with members of both protocols, and a pending expiry, open in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

from support import Broker, stored, wait_until
from support.classic_group import UNKNOWN_MEMBER_ID, join_classic, start_group
from support.consumer_group import describe
from support.kafka import Connection, Record, batch

ARCHIVE = Path(__file__).parent / "mixed-group.tar.xz"


def record(directory):
    settings = stored.KEEP_FOREVER | {"log.retention.check.interval.ms": 200, "shards": 1}
    with Broker(directory, settings) as broker, Connection(broker.bootstrap) as kafka:
        broker.cli("topic", "create", "t", "-c", "cleanup.policy=compact", "-c", "segment.ms=100")
        rows = (b"gone", None), (b"kept", b"1")
        kafka.produce("t", 0, batch(Record(*row, int(time.time() * 1000)) for row in rows))
        wait_until(lambda: "compacted" in broker.log_file.read_text(), "a round")
        start_group(broker, kafka)
        assert join_classic(kafka, "billing").error_code == 0
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


def test_the_members_keep_their_protocols(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker, Connection(broker.bootstrap) as kafka:
        members = wait_until(lambda: describe(kafka, "billing").members, "the group")
        responses = [
            kafka.ask("Heartbeat", 2, group_id="billing", member_id=name, generation_id=epoch)
            for name, (epoch, *_) in members.items()
        ]
        # Only the classic member may send that request.
        assert sorted(one.error_code for one in responses) == [0] + [UNKNOWN_MEMBER_ID] * 2
        assert kafka.read("t")[-1].key == b"kept"
