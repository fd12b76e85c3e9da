"""Retention, DeleteRecords, compaction and catch-up by copy on three nodes."""

import shutil
import time

import pytest

from support.kafka import EARLIEST, Connection, Record, batch, checked
from support.waiting import wait_until

TOPIC = "events"
SMALL_SEGMENTS = {"segment.bytes": 65536}
COMPACTED = {**SMALL_SEGMENTS, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01}
VALUE_BYTES = 20_000


def record(number, key=None, value_bytes=VALUE_BYTES):
    return Record(key, b"%d " % number + b"x" * value_bytes, int(time.time() * 1000))


def produce(cluster, records):
    """One batch for each record."""
    with Connection(cluster.leader(TOPIC).bootstrap) as connection:
        for one in records:
            connection.produce(TOPIC, 0, batch([one]))


def log_start(cluster):
    with Connection(cluster.leader(TOPIC).bootstrap) as connection:
        return connection.offset(TOPIC, 0, EARLIEST)


def delete_records(cluster, offset):
    topics = [{"name": TOPIC, "partitions": [{"partition_index": 0, "offset": offset}]}]
    with Connection(cluster.leader(TOPIC).bootstrap) as connection:
        response = connection.ask("DeleteRecords", 1, topics=topics, timeout_ms=60_000)
    assert checked(response.topics[0].partitions[0]).low_watermark == offset


def first_segment(node):
    """The base offset of a node's oldest segment; -1 without one."""
    segments = node.data_dir.glob(f"logs/{TOPIC}-0~*/*.log")
    return min((int(segment.stem) for segment in segments), default=-1)


def directories(node):
    return [directory.name for directory in node.data_dir.glob(f"logs/{TOPIC}-0~*")]


def lead_with(cluster, node):
    """Makes `node` the leader: it alone has the last record when the old leader is gone."""
    cluster.wait_until_in_sync(TOPIC)
    if (leader := cluster.leader(TOPIC)) is node:
        return
    (third,) = cluster.others(node, leader)
    third.kill()
    produce(cluster, [record(-1, b"last", 0)])
    leader.kill()
    third.spawn()
    assert cluster.leader(TOPIC) is node


def numbers(cluster):
    """The offset and the number of each record, without the one of `lead_with`."""
    records = [one for one in cluster.read(TOPIC) if one.key != b"last"]
    return [(one.offset, one.value and int(one.value.split()[0])) for one in records]


@pytest.mark.default
def test_deleted_records_stay_deleted_after_a_failover(make_cluster):
    cluster = make_cluster()
    cluster.create_topic(TOPIC)
    cluster.produce(TOPIC, 0, batch(record(number, value_bytes=10) for number in range(20)))
    delete_records(cluster, 7)
    cluster.leader(TOPIC).kill()
    assert log_start(cluster) == 7
    assert numbers(cluster) == [(number, number) for number in range(7, 20)]


@pytest.mark.default
def test_a_follower_below_the_log_start_catches_up_by_a_copy(make_cluster):
    cluster = make_cluster()
    cluster.create_topic(TOPIC, configs=SMALL_SEGMENTS)
    produce(cluster, map(record, range(5)))
    follower = cluster.others(cluster.leader(TOPIC))[0]
    follower.kill()
    produce(cluster, map(record, range(5, 60)))
    resent = batch([record(60)], producer=(4711, 0, 0))
    assert cluster.produce(TOPIC, 0, resent) == 60
    delete_records(cluster, 30)
    cluster.start(follower)
    cluster.wait_until_in_sync(TOPIC)
    assert [name.rpartition(".")[2] for name in directories(follower)] == ["1"]
    follower.kill()
    cluster.start(follower)
    lead_with(cluster, follower)
    assert cluster.produce(TOPIC, 0, resent) == 60
    assert numbers(cluster) == [(number, number) for number in range(30, 61)]


def test_retention_frees_the_disks_of_all_replicas(make_cluster):
    cluster = make_cluster(settings={"log.retention.check.interval.ms": 200})
    cluster.create_topic(TOPIC, configs={**SMALL_SEGMENTS, "retention.bytes": 200_000})
    produce(cluster, map(record, range(100)))
    # Retention ends at the last ten records. Until then it would move the start under the reader.
    for node in cluster.nodes:
        wait_until(lambda node=node: first_segment(node) >= 90, f"{node} to delete segments")
    leader = cluster.leader(TOPIC)
    assert not [node for node in cluster.others(leader) if " retention " in node.log()]
    leader.kill()
    assert numbers(cluster) == [(number, number) for number in range(90, 100)]


def test_the_smallest_disk_decides_what_all_replicas_keep(make_cluster):
    cluster = make_cluster()
    cluster.create_topic(TOPIC)
    leader = cluster.leader(TOPIC)
    small = cluster.others(leader)[0]
    small.stop()
    small.settings |= {"storage.bytes.max": "8M", "storage.pack": "off"}
    cluster.start(small)
    for first in range(0, 240, 20):
        cluster.wait_until_in_sync(TOPIC)
        produce(cluster, (record(n, value_bytes=100_000) for n in range(first, first + 20)))
    wait_until(lambda: log_start(cluster) >= 150, "the leader to delete for the follower")
    assert "a follower has reached storage.bytes.max" in leader.log()
    lead_with(cluster, small)
    found = numbers(cluster)
    assert len(found) >= 40
    assert found == [(number, number) for number in range(240 - len(found), 240)]


def overwritten_keys():
    """Three keys are overwritten and one of them deleted; fillers then close the segments."""
    records = [record(number, b"key-%d" % (number % 3)) for number in range(30)]
    records.append(Record(b"key-0", None, int(time.time() * 1000)))
    records += [record(number, b"filler-%d" % number, 70_000) for number in (31, 32)]
    return records, [(28, 28), (29, 29), (30, None), (31, 31), (32, 32)]


def test_every_replica_compacts(make_cluster):
    cluster = make_cluster()
    cluster.create_topic(TOPIC, configs=COMPACTED)
    records, latest = overwritten_keys()
    produce(cluster, records)

    def stored_offsets(node):
        try:
            return [offset for offset, _ in node.stored_batches(TOPIC, 0)]
        except FileNotFoundError:
            return None

    for node in cluster.nodes:
        wait_until(lambda node=node: stored_offsets(node) == [*range(28, 33)], f"{node} to compact")
    lead_with(cluster, cluster.others(cluster.leader(TOPIC))[0])
    assert numbers(cluster) == latest


def test_a_compacted_single_node_is_copied_with_its_holes(make_cluster):
    cluster = make_cluster(start=False)
    first, seeds = cluster.nodes[0], cluster.nodes[0].seeds
    first.seeds = []
    cluster.start(first)
    cluster.create_topic(TOPIC, configs=COMPACTED)
    records, latest = overwritten_keys()
    produce(cluster, records)
    wait_until(lambda: numbers(cluster) == latest, "the single node to compact")
    first.stop()
    first.seeds = seeds
    cluster.start()
    cluster.wait_for_partitions(TOPIC, lambda one: len(one.in_sync) == 3, "three replicas")
    lead_with(cluster, cluster.nodes[2])
    assert numbers(cluster) == latest


def test_a_replica_whose_segments_were_deleted_is_repaired(make_cluster):
    cluster = make_cluster()
    cluster.create_topic(TOPIC, configs=SMALL_SEGMENTS)
    produce(cluster, map(record, range(10)))
    cluster.wait_until_in_sync(TOPIC)
    damaged = cluster.leader(TOPIC)
    damaged.stop()
    for name in directories(damaged):
        shutil.rmtree(damaged.data_dir / "logs" / name)
    damaged.spawn()
    assert damaged.wait_until_serving() is None
    assert "log is corrupt; partition halted" in damaged.log()
    produce(cluster, [record(10)])
    wait_until(lambda: "repaired the replica" in damaged.log(), "the repair")
    lead_with(cluster, damaged)
    assert numbers(cluster) == [(number, number) for number in range(11)]
