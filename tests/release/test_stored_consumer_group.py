"""A KIP-848 group in the middle of a rebalance (format 1.8) continues in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, page, stored, wait_until
from support.consumer_group import Member, converge, describe
from support.kafka import Connection

ARCHIVE = Path(__file__).parent / "consumer-group.tar.xz"
# The offsets must not expire, however old the archive is.
SETTINGS = {**stored.KEEP_FOREVER, "offsets.retention.minutes": 2**31 - 1}


def members(kafka):
    first = Member(kafka, "billing", topics=["meters"], instance="pump")
    second = Member(kafka, "billing", regex="met.*")
    first.id, second.id = "first", "second"
    return first, second


def record(directory):
    """The first member has been told to revoke two partitions, for which the second waits."""
    with Broker(directory, SETTINGS) as broker, Connection(broker.bootstrap) as kafka:
        broker.cli("topic", "create", "meters", "--partitions", "4")
        page.commit(broker.bootstrap, "billing", "meters", 5)
        first, second = members(kafka)
        converge(4, first)
        assert second.heartbeat() == first.heartbeat() == 0
        broker.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.fixture
def broker(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    return Broker(tmp_path, SETTINGS)


def committed(kafka):
    def attempt():
        response = kafka.ask("OffsetFetch", 7, group_id="billing", topics=None)
        return not response.error_code and response

    return wait_until(attempt, "the offsets").topics[0].partitions[0].committed_offset


@pytest.mark.default
def test_a_stored_rebalance_continues(broker):
    with broker, Connection(broker.bootstrap) as kafka:
        assert committed(kafka) == 5
        first, second = members(kafka)
        group = describe(kafka, "billing")
        assert (group.state, group.epoch) == ("Reconciling", 2)
        first.epoch, first.assigned, _ = group.members["first"]
        assert (first.epoch, first.indexes()) == (1, [0, 1])
        assert second.heartbeat(epoch=2) == 0 and not second.assigned
        converge(4, first, second)
        assert (second.epoch, second.indexes()) == (2, [2, 3])
