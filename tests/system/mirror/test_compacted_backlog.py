"""A single gateway compacts what waits for a mirror only if the topic asks for that."""

import pytest

from support import Broker, wait_until
from support.kafka import Connection, Record, batch
from support.secure import table

CHANGES = 300
COMPACT = ["-c", "cleanup.policy=compact", "-c", "segment.bytes=65536"]


def count(broker, topic):
    return len(broker.cli("consume", topic, "-e", "-f", "%o\n", check=False).stdout.split())


@pytest.mark.default
def test_every_change_reaches_the_centre_unless_the_topic_allows_compaction(tmp_path):
    centre = Broker(tmp_path / "centre")
    keys = {"name": "hq", "bootstrap": centre.bootstrap, "site": "plant", "target": "{topic}"}
    with Broker(tmp_path / "gateway", tables=table("mirror", keys)) as gateway:
        gateway.cli("topic", "create", "all", *COMPACT)
        gateway.cli("topic", "create", "now", *COMPACT, "-c", "sluice.compact.undelivered=true")
        with Connection(gateway.bootstrap) as kafka:
            for _ in range(CHANGES):
                for topic in ("all", "now"):
                    kafka.produce(topic, 0, batch([Record(b"valve", bytes(1000), -1)]))
        gateway.stop()
        gateway.start()
        wait_until(lambda: count(gateway, "now") < CHANGES, "the compaction")
        assert count(gateway, "all") == CHANGES
        gateway.cli("mirror", "pause", "hq")
        with centre:
            centre.cli("topic", "create", "all")
            gateway.cli("mirror", "resume", "hq")
            wait_until(lambda: count(centre, "all") == CHANGES, "the backlog")
