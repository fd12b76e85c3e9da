"""What programs leave behind over days: ids, groups, markers and tombstones."""

import copy
import uuid

import pytest

from support import Broker, wait_until
from support.kafka import Connection, Record, batch
from support.old_releases import RELEASE_0_2_0, old_binary
from support.timeline import DAY, HOUR, MINUTE, WEEK, Timeline
from support.transactions import Transactor


def gateway(directory, settings=None):
    timeline = Timeline(directory)
    broker = Broker(directory, {"memory": "130M", "shards": 1} | (settings or {}))
    broker.prefix = ["env", *(f"{name}={text}" for name, text in timeline.environment().items())]
    return broker, timeline


def take_ids(broker, numbers):
    with Connection(broker.bootstrap) as wire:
        for number in numbers:
            name = f"kafka-sink-0-{number}"
            wire.send("InitProducerId", 4, transactional_id=name, transaction_timeout_ms=900_000)
        assert {wire.receive("InitProducerId", 4)[0].error_code for _ in numbers} == {0}


@pytest.mark.parametrize("hours", [pytest.param(9, marks=pytest.mark.default), 167])
def test_an_id_every_ten_seconds_displaces_no_other(tmp_path, hours):
    broker, timeline = gateway(tmp_path)
    with broker, Transactor(broker.bootstrap, "quiet") as quiet:
        broker.cli("topic", "create", "t")
        for name in "abcd":
            with Transactor(broker.bootstrap, name) as of_each_coordinator:
                assert of_each_coordinator.init() == 0
        assert quiet.init() == 0
        quiet.write("t", ["before"])
        resumed = copy.copy(quiet)
        quiet.commit()
        for hour in range(hours):
            take_ids(broker, range(360 * hour, 360 * (hour + 1)))
            timeline.skip(HOUR)
        broker.stop()
        broker.start()
        resumed.commit()
        quiet.write("t", ["after"])
        quiet.commit()

        def count():
            return broker.metrics().total("sluice_transactional_ids")

        wait_until(lambda: count() == 360 * hours + 5, "all ids")
        print(broker.metrics().total("sluice_transactional_ids_bytes"), "bytes")
        timeline.skip(WEEK)
        wait_until(lambda: timeline.skip(MINUTE) or count() == 0, "their expiry")


@pytest.mark.default
def test_tombstones_expire_in_a_log_that_gets_no_more_records(tmp_path):
    broker, timeline = gateway(tmp_path)

    def wait_for_keys(*keys):
        def attempt():
            timeline.skip(MINUTE)
            with Connection(broker.bootstrap) as connection:
                return tuple(one.key for one in connection.read("t")) == keys

        wait_until(attempt, f"the keys {keys}")

    with broker:
        broker.cli("topic", "create", "t", "-c", "cleanup.policy=compact", "-c", "segment.ms=60000")
        with Connection(broker.bootstrap) as connection:
            rows = (b"gone", b"1"), (b"gone", None), (b"kept", b"2")
            now_ms = int(timeline.now() * 1000)
            connection.produce("t", 0, batch(Record(*row, now_ms) for row in rows))
        wait_for_keys(b"gone", b"kept")
        wait_until(lambda: "compacted" in broker.log_file.read_text(), "the end of the round")
        broker.stop()
        broker.start()
        timeline.skip(2 * DAY)
        wait_for_keys(b"kept")


@pytest.mark.parametrize("is_upgrade", [False, True], ids=["current", "upgrade"])
def test_a_batch_with_more_keys_than_the_map_revives_no_deleted_key(tmp_path, is_upgrade):
    broker, timeline = gateway(tmp_path, {"memory": "60M"})
    current = broker.program
    if is_upgrade:
        broker.program = old_binary(RELEASE_0_2_0)
    with broker:
        broker.cli("topic", "create", "t", "-c", "cleanup.policy=compact", "-c", "segment.ms=60000")
        with Connection(broker.bootstrap) as kafka:
            now_ms = int(timeline.now() * 1000)
            keys = [b"%d" % number for number in range(25_000)]
            kafka.produce("t", 0, batch(Record(key, b"v", now_ms) for key in keys))
            kafka.produce("t", 0, batch([Record(b"0", None, now_ms), Record(b"1", b"w", now_ms)]))
        wait_until(lambda: timeline.skip(MINUTE) or "clean_end=25002" in broker.log(), "a round")
        broker.stop()
        broker.program, broker.settings["memory"] = current, "130M"
        broker.start()

        def values_after_a_day():
            timeline.skip(DAY)
            with Connection(broker.bootstrap) as kafka:
                return [one.value for one in kafka.read("t") if one.key == b"0"]

        wait_until(lambda: None not in values_after_a_day(), "the expiry of the tombstone")
        assert values_after_a_day() == []


def test_short_space_compacts_a_log_below_its_dirty_ratio(tmp_path):
    broker, timeline = gateway(tmp_path, {"storage.bytes.max": "8M"})
    with broker:
        configs = ["-c", "cleanup.policy=compact", "-c", "min.cleanable.dirty.ratio=1"]
        broker.cli("topic", "create", "t", *configs)

        def is_accepted():
            timeline.skip(5)
            record = Record(b"key", bytes(100_000), int(timeline.now() * 1000))
            with Connection(broker.bootstrap) as connection:
                return connection.try_produce("t", 0, batch([record])).error_code == 0

        for _ in range(160):
            wait_until(is_accepted, "space for a record")


def commit(kafka, group, count=1):
    """Commits offset 7 without being a member, and returns the error code."""
    partitions = [{"partition_index": index, "committed_offset": 7} for index in range(count)]
    fields = {"group_id": group, "member_id": "", "generation_id_or_member_epoch": -1}
    topics = [{"name": "t", "partitions": partitions}]
    kafka.ask("FindCoordinator", 1, key=group, key_type=0)
    return kafka.ask("OffsetCommit", 8, topics=topics, **fields).topics[0].partitions[0].error_code


def has_offsets(kafka, group):
    return bool(kafka.ask("OffsetFetch", 2, group_id=group, topics=None).topics)


def join_and_leave(kafka, group):
    fields = {"group_id": group, "protocol_type": "consumer", "session_timeout_ms": 10_000}
    protocols = [{"name": "range", "metadata": bytes(1000)}]
    joined = kafka.ask("JoinGroup", 0, member_id="", protocols=protocols, **fields)
    assert joined.error_code == 0
    assert kafka.ask("LeaveGroup", 0, group_id=group, member_id=joined.member_id).error_code == 0


def test_an_empty_group_keeps_its_recent_commits(tmp_path):
    broker, timeline = gateway(tmp_path, {"group.initial.rebalance.delay.ms": 0})
    with broker:
        broker.cli("topic", "create", "t")
        with Connection(broker.bootstrap) as kafka:
            for group in "active", "unused":
                wait_until(lambda group=group: commit(kafka, group) == 0, "a coordinator")
                join_and_leave(kafka, group)
        timeline.skip(6 * DAY)
        with Connection(broker.bootstrap) as kafka:
            assert commit(kafka, "active") == 0
        timeline.skip(2 * DAY)
        with Connection(broker.bootstrap) as kafka:
            wait_until(lambda: not has_offsets(kafka, "unused"), "the expiry")
            assert has_offsets(kafka, "active")


def test_a_new_group_at_each_start_displaces_no_other(tmp_path):
    broker, timeline = gateway(tmp_path, {"group.initial.rebalance.delay.ms": 0})
    names = (f"report-{uuid.UUID(int=number)}" for number in range(100_000))
    kept = "billing", f"other-{uuid.UUID(int=0)}", next(names), "fourth"
    with broker:
        broker.cli("topic", "create", "t", "-p", "200")
        with Connection(broker.bootstrap) as kafka:
            for group in kept:
                wait_until(lambda group=group: commit(kafka, group) == 0, "a coordinator")
            join_and_leave(kafka, kept[2])
            join_and_leave(kafka, kept[2])
            for count in 200, 1:
                assert any(commit(kafka, name, count) == 28 for name in names)
            join_and_leave(kafka, "billing")
        timeline.skip(DAY)
        with Connection(broker.bootstrap) as kafka:
            assert commit(kafka, next(names), 200) == 28
            assert {commit(kafka, group) for group in kept[:2]} == {0}
            assert has_offsets(kafka, f"report-{uuid.UUID(int=1)}"), "it may read once a day"
        timeline.skip(3 * HOUR)
        with Connection(broker.bootstrap) as kafka:
            wait_until(lambda: commit(kafka, next(names), 200) == 0, "an eviction")
            assert {commit(kafka, next(names), 200) for _ in range(30)} == {0}
            assert all(has_offsets(kafka, group) for group in kept)
        assert 'limit="group_evicted"' in broker.log()
