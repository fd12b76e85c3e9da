"""Offsets of groups, on a damaged and on a slow disk: nobody is told an old one, or that there is none."""

import time
from itertools import islice

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from wire import Wire

TOPIC = "meter"
GROUPS = [f"reader-{number}" for number in range(6)]
COMMITS = 20
NOT_COORDINATOR = 16
LOADING = {14, 15}
FLAGS = ["--shards", "1", "--offsets-topic-num-partitions", "3"]


def commit_request(group, offset):
    part = {"partition_index": 0, "committed_offset": offset, "committed_metadata": "x" * 100}
    return {"group_id": group, "generation_id_or_member_epoch": -1, "member_id": "",
            "group_instance_id": None, "topics": [{"name": TOPIC, "partitions": [part]}]}


def fetch_request(group):
    return {"group_id": group, "require_stable": False,
            "topics": [{"name": TOPIC, "partition_indexes": [0]}]}


def try_commit(wire, group, offset):
    """Commits when there is a coordinator; returns the error code."""
    answer = patiently(
        lambda: wire.ask("OffsetCommit", 8, **commit_request(group, offset)),
        lambda one: one.topics[0].partitions[0].error_code in LOADING | {NOT_COORDINATOR})
    return answer.topics[0].partitions[0].error_code


def commit(wire, group, offset):
    assert try_commit(wire, group, offset) == 0


def found(answer):
    """Error code, and offsets with theirs; there are none where the whole group is refused."""
    parts = [part for topic in answer.topics for part in topic.partitions]
    return answer.error_code, [(part.error_code, part.committed_offset) for part in parts]


def fetch(wire, group):
    """What a group has committed, when its partition is loaded."""
    return patiently(lambda: found(wire.ask("OffsetFetch", 7, **fetch_request(group))),
                     lambda answer: answer[0] in LOADING)


def patiently(ask, is_passing):
    deadline = time.monotonic() + 20
    while is_passing(answer := ask()):
        assert time.monotonic() < deadline, answer
        time.sleep(0.1)
    return answer


def start(start_broker, *flags):
    broker = start_broker(flags=[*FLAGS, *flags])
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(TOPIC, 1, 1)])[TOPIC].result(20)
    with Wire(broker.bootstrap) as wire:
        # Whoever asks first makes the topic of the groups.
        wire.ask("FindCoordinator", 1, key="g", key_type=0)
    return broker


def offsets_files(broker):
    logs = (broker.data_dir / "logs").glob("__consumer_offsets-*~*/*.log")
    return [log for log in sorted(logs) if log.stat().st_size > 1000]


@pytest.mark.parametrize("place", ["first batch", "last record"])
def test_groups_whose_offsets_are_damaged_are_refused_and_others_served(start_broker, place):
    broker = start(start_broker, "--storage-on-corruption", "halt")
    with Wire(broker.bootstrap) as wire:
        for offset in range(1, COMMITS + 1):
            for group in GROUPS:
                commit(wire, group, offset)
    broker.stop()

    files = offsets_files(broker)
    assert len(files) >= 2, files
    damaged = bytearray(files[0].read_bytes())
    # The byte of the first batch that says its format, or one of the last commit.
    damaged[16 if place == "first batch" else -20] ^= 0x40
    files[0].write_bytes(damaged)
    broker.start()
    with Wire(broker.bootstrap) as wire:
        answers = [fetch(wire, group) for group in GROUPS]
    refused, served = (NOT_COORDINATOR, []), (0, [(0, COMMITS)])
    assert refused in answers and served in answers, answers
    assert all(answer in (refused, served) for answer in answers), answers
    line = next(one for one in broker.log().splitlines() if "groups of this partition" in one)
    assert "ERROR" in line and "__consumer_offsets-" in line, line


def test_a_fetch_sees_the_commit_that_was_sent_right_before_it(start_broker):
    broker = start(start_broker, "--storage-commit-interval-ms", "50")
    with Wire(broker.bootstrap) as wire:
        commit(wire, GROUPS[0], 0)
        for offset in range(1, 11):
            wire.send("OffsetCommit", 8, **commit_request(GROUPS[0], offset))
            wire.send("OffsetFetch", 7, **fetch_request(GROUPS[0]))
            committed, _ = wire.receive("OffsetCommit", 8)
            assert committed.topics[0].partitions[0].error_code == 0
            fetched, _ = wire.receive("OffsetFetch", 7)
            assert found(fetched) == (0, [(0, offset)])


def test_the_log_says_once_that_groups_have_no_room_and_deleting_one_makes_some(start_broker):
    broker = start_broker(flags=[*FLAGS, "--memory", "51M"])
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(TOPIC, 1, 1)])[TOPIC].result(20)
    groups = [f"{number:04000}" for number in range(450)]
    with Wire(broker.bootstrap) as wire:
        patiently(lambda: wire.ask("FindCoordinator", 2, key=groups[0], key_type=0),
                  lambda answer: answer.error_code != 0)
        refused = list(islice((group for group in groups if try_commit(wire, group, 1) != 0), 5))
        assert len(refused) == 5 and groups[0] not in refused
        assert broker.log().count("the memory for groups is exhausted") == 1
        admin.delete_consumer_groups(groups[:1])[groups[0]].result(20)
        commit(wire, refused[0], 1)
