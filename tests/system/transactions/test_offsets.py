"""Offsets in transactions across a change of the group's coordinator, and across compaction."""

import contextlib

import pytest

from support import wait_until
from support.consumer_group import Member, converge
from support.kafka import Connection
from support.transactions import Client, Transactor

ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID, UNSTABLE_OFFSET_COMMIT = 22, 25, 88
OFFSETS = "__consumer_offsets"


def started(stack, site, name, version=2):
    producer = stack.enter_context(Transactor(site.bootstrap, name, version))
    assert producer.init() == 0
    return producer


def compact(site):
    """Fills segments with commits of another group until the first batches have been compacted."""
    configs = ["-c", "segment.bytes=1048576", "-c", "min.cleanable.dirty.ratio=0.01"]
    site.cli("topic", "alter", OFFSETS, *configs, "-c", "delete.retention.ms=0")
    partition = {"partition_index": 0, "committed_offset": 0, "committed_metadata": "x" * 4000}
    topics = [{"name": "t", "partitions": [partition]}]
    with Connection(site.coordinator("filler").bootstrap) as kafka:
        for _ in range(300):
            kafka.ask("OffsetCommit", 7, group_id="filler", member_id="", topics=topics)
    wait_until(lambda: len(site.read(OFFSETS)) < 100, "compaction")


@pytest.mark.parametrize("deployment", ["single", "cluster"])
def test_the_next_coordinator_serves_only_committed_offsets(make_site, deployment):
    site = make_site(deployment)
    for node in site.nodes:
        node.settings |= {"offsets.topic.num.partitions": 1, "log.retention.check.interval.ms": 200}
    site.start()
    site.create_topic("t")
    site.coordinator("g")
    with contextlib.ExitStack() as stack:
        first, second = started(stack, site, "first", 1), started(stack, site, "second")
        for producer, offset, commit in [(first, 1, True), (second, 2, True), (first, 3, False)]:
            for group in ("ended", "to-commit", "to-abort"):
                assert producer.send_offset(group, "t", offset) == 0
            assert producer.end(commit=commit) == 0
        assert first.stable_offset("ended", "t") == 2
        compact(site)
        assert first.send_offset("to-commit", "t", 4) == second.send_offset("to-abort", "t", 5) == 0
        site.wait_until_in_sync(OFFSETS)
        coordinator = site.coordinator("g")
        coordinator.kill()
        if deployment == "single":
            site.start(coordinator)
        reader = stack.enter_context(Client(site.bootstrap))
        assert reader.fetch_offset("ended", "t") == (0, 2)
        for group in ("to-commit", "to-abort"):
            assert reader.fetch_offset(group, "t") == (UNSTABLE_OFFSET_COMMIT, -1)
            assert reader.fetch_offset(group, "t", stable=False) == (0, 2)
        first.commit()
        second.abort()
        assert reader.stable_offset("to-commit", "t") == 4
        assert reader.stable_offset("to-abort", "t") == 2


def test_the_member_epoch_fences_a_transaction(site, topic):
    with contextlib.ExitStack() as stack:
        producer = started(stack, site, topic)
        kafka = stack.enter_context(Connection(site.coordinator(topic).bootstrap))
        members = [Member(kafka, topic, topics=[topic]) for _ in range(2)]
        converge(2, members[0])
        old = members[0].epoch
        # Apache Kafka computes an assignment at most once a second.
        wait_until(lambda: converge(2, *members) or members[1].assigned, "a partition each")
        owner, other = sorted(members, key=Member.indexes)

        def send(member_id, epoch):
            return producer.send_offset(topic, topic, 9, member_id=member_id, generation_id=epoch)

        assert send(other.id, old) == send(owner.id, old + 2) == ILLEGAL_GENERATION
        assert send("unknown", old) == UNKNOWN_MEMBER_ID
        assert send(owner.id, owner.epoch) == 0
        producer.commit()
        assert producer.stable_offset(topic, topic) == 9
