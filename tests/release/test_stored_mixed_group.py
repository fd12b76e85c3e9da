"""A group with members of both protocols, and a pending expiry, open in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

import stored

from cluster.test_consumer_protocol import join_classic, start_group
from support import Broker, wait_until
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
        members = wait_until(
            lambda: kafka.ask("ConsumerGroupDescribe", 1, group_ids=["billing"]).groups[0].members,
            "the group",
        )
        assert sorted(one.member_type for one in members) == [0, 1, 1]
        assert kafka.read("t")[-1].key == b"kept"
