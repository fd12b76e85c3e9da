"""What the Kafka APIs mean in a cluster, checked with single requests."""

import time

import pytest

from support import wait_until
from support.kafka import EARLIEST, Connection, Record, batch, checked
from support.leadership import PREFERRED_LEADER_NOT_AVAILABLE, elect, lead_from_preferred

UNKNOWN_PARTITION, NOT_LEADER, NOT_COORDINATOR, NOT_ENOUGH_REPLICAS = 3, 6, 16, 19
INVALID_REPLICATION_FACTOR, OUT_OF_ORDER_SEQUENCE, FENCED_LEADER_EPOCH = 38, 45, 74


def records(*values, key=None, **options):
    return batch([Record(key, value, time.time_ns() // 10**6) for value in values], **options)


def produce(cluster, node, topic, partition=0, acks=-1, sent=None):
    sent = sent or records(b"v")
    data = [{"name": topic, "partition_data": [{"index": partition, "records": sent}]}]
    fields = {"transactional_id": None, "acks": acks, "timeout_ms": 60_000, "topic_data": data}
    response = cluster.ask("Produce", 10, node, **fields)
    return response.responses[0].partition_responses[0], response.node_endpoints


def fetch_fields(topic, epoch=-1, wait_ms=0):
    wanted = {"partition": 0, "current_leader_epoch": epoch, "partition_max_bytes": 1 << 20}
    topics = [{"topic": topic, "partitions": [wanted | {"fetch_offset": 0}]}]
    fields = {"replica_id": -1, "max_wait_ms": wait_ms, "min_bytes": 1, "max_bytes": 1 << 20}
    return fields | {"topics": topics, "forgotten_topics_data": []}


@pytest.mark.default
def test_every_node_points_to_the_leader_and_to_the_coordinator(make_cluster):
    cluster = make_cluster()
    for topic, factor in (("replicated", -1), ("single", 1)):
        cluster.create_topic(topic, factor=factor)
        leader = cluster.leader(topic)
        [state] = cluster.partitions(topic, leader)
        assert len(state.replicas) == (3 if factor == -1 else 1)
        for node in cluster.others(leader):
            assert cluster.partitions(topic, node) == [state]
            result, [endpoint] = produce(cluster, node, topic)
            assert f"{endpoint.host}:{endpoint.port}" == leader.bootstrap
            fetched = cluster.ask("Fetch", 12, node, **fetch_fields(topic))
            for one in (result, fetched.responses[0].partitions[0]):
                hint = (one.current_leader.leader_id, one.current_leader.leader_epoch)
                assert (one.error_code, hint) == (NOT_LEADER, (leader.node_id, state.epoch))
            assert produce(cluster, node, topic, partition=1)[0].error_code == UNKNOWN_PARTITION
    coordinator = cluster.coordinator("billing")
    cluster.wait_until_in_sync("__consumer_offsets")
    assert {len(one.replicas) for one in cluster.partitions("__consumer_offsets")} == {3}
    for node in cluster.others(coordinator):
        assert cluster.coordinator("billing", node) is coordinator
        described = cluster.ask("DescribeGroups", 5, node, groups=["billing"]).groups[0]
        deleted = cluster.ask("DeleteGroups", 2, node, groups_names=["billing"]).results[0]
        assert (described.error_code, deleted.error_code) == (NOT_COORDINATOR, NOT_COORDINATOR)


def test_a_dead_node_is_offline_and_min_insync_replicas_counts_the_others(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("strict", configs={"min.insync.replicas": 3})
    with pytest.raises(AssertionError, match=f"error_code={INVALID_REPLICATION_FACTOR}"):
        cluster.create_topic("four", factor=4)
    leader = cluster.leader("strict")
    assert produce(cluster, leader, "strict")[0].error_code == 0
    dead = cluster.others(leader)[0]
    dead.kill()
    cluster.wait_until_in_sync("strict")
    live = {node.node_id for node in cluster.live()}
    assert cluster.partitions("strict")[0].offline == [dead.node_id]

    def lists_live_nodes():
        described = cluster.ask("DescribeCluster", 0)
        brokers = {broker.broker_id for broker in described.brokers}
        return described.controller_id in live and brokers == live == cluster.brokers()

    wait_until(lists_live_nodes, "the dead node to leave the broker list")
    assert produce(cluster, leader, "strict")[0].error_code == NOT_ENOUGH_REPLICAS
    assert produce(cluster, leader, "strict", acks=1)[0].base_offset == 1
    cluster.heal()
    cluster.wait_until_in_sync("strict")
    assert produce(cluster, leader, "strict")[0].base_offset == 2


@pytest.mark.timed
def test_batches_behind_a_refused_one_are_retriable_for_a_second(make_cluster):
    """librdkafka bumps its epoch on a sequence error, and then duplicates what is in flight."""
    cluster = make_cluster()
    cluster.create_topic("strict", configs={"min.insync.replicas": 3})
    leader = cluster.leader("strict")
    cluster.others(leader)[0].kill()
    cluster.wait_until_in_sync("strict")

    def send(sequence, acks):
        sent = records(b"v", producer=(7, 0, sequence))
        return produce(cluster, leader, "strict", acks=acks, sent=sent)[0].error_code

    # First as a new producer, then as a known one.
    for sequence in (0, 2):
        assert send(sequence, acks=-1) == NOT_ENOUGH_REPLICAS
        assert send(sequence + 1, acks=1) == NOT_LEADER
        assert [send(sequence, acks=1), send(sequence + 1, acks=1)] == [0, 0]
    wait_until(lambda: send(9, acks=1) == OUT_OF_ORDER_SEQUENCE, "a real gap to be reported")


@pytest.mark.default
def test_a_batch_that_overtakes_its_predecessor_in_a_failover_is_retriable(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("t")

    def send(leader, sequence):
        sent = records(b"v", producer=(7, 0, sequence))
        return produce(cluster, leader, "t", sent=sent)[0].error_code

    old = cluster.leader("t")
    assert send(old, 0) == 0
    old.kill()
    new = cluster.leader("t")
    assert send(new, 2) == NOT_LEADER
    assert [send(new, sequence) for sequence in range(3)] == [0, 0, 0]
    assert len(cluster.read("t")) == 3
    wait_until(lambda: send(new, 9) == OUT_OF_ORDER_SEQUENCE, "a real gap to be reported")


def test_a_new_producers_second_batch_does_not_overtake_its_first_in_a_failover(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("t")
    cluster.leader("t").kill()
    new = cluster.leader("t")

    def send(producer_id, sequence):
        sent = records(b"%d" % sequence, producer=(producer_id, 0, sequence))
        return produce(cluster, new, "t", sent=sent)[0].error_code

    assert send(7, 1) == NOT_LEADER
    assert [send(7, sequence) for sequence in range(2)] == [0, 0]
    wait_until(lambda: send(8, 5) == 0, "a forgotten producer to be accepted")
    assert [record.value for record in cluster.read("t")] == [b"0", b"1", b"5"]


def test_a_new_leader_knows_epochs_producers_and_the_log_start(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("orders")
    leader = cluster.leader("orders")
    [before] = cluster.partitions("orders", leader)
    producer_id = checked(cluster.ask("InitProducerId", 1, transactional_id=None)).producer_id
    cluster.produce("orders", 0, records(b"a", b"b", b"c"))
    last = records(b"d", b"e", producer=(producer_id, 0, 0))
    assert cluster.produce("orders", 0, last) == 3
    cluster.cli("topic", "trim", "orders", "--offset", 2)
    leader.kill()
    successor = cluster.leader("orders")
    with Connection(successor.bootstrap) as connection:
        assert connection.offset("orders", 0, EARLIEST) == 2
        assert connection.produce("orders", 0, last) == 3, "a retry is not stored again"
        assert connection.produce("orders", 0, records(b"f")) == 5
        wanted = {"partition": 0, "current_leader_epoch": -1, "leader_epoch": before.epoch}
        topics = [{"topic": "orders", "partitions": [wanted]}]
        ended = connection.ask("OffsetForLeaderEpoch", 3, topics=topics).topics[0].partitions[0]
        assert (ended.leader_epoch, ended.end_offset) == (before.epoch, 5)
        stale = connection.ask("Fetch", 12, **fetch_fields("orders", before.epoch))
        assert stale.responses[0].partitions[0].error_code == FENCED_LEADER_EPOCH
    assert [record.value for record in cluster.read("orders")] == [b"c", b"d", b"e", b"f"]


def test_the_preferred_replica_takes_over_and_waiting_fetches_end(make_cluster):
    cluster = make_cluster(settings={"shards": 2})
    cluster.create_topic("orders")
    preferred = lead_from_preferred(cluster, "orders")
    preferred.kill()
    cluster.wait_until_in_sync("orders")
    assert elect(cluster, "orders") == PREFERRED_LEADER_NOT_AVAILABLE
    cluster.heal()
    cluster.wait_until_in_sync("orders")
    leader = cluster.leader("orders")
    assert leader is not preferred
    # Connections go to different shards. A fetch that outlasts its wait has no error.
    with Connection(leader.bootstrap) as one, Connection(leader.bootstrap) as other:
        for connection in (one, other):
            connection.send("Fetch", 12, **fetch_fields("orders", wait_ms=60_000))
        assert elect(cluster, "orders", via=cluster.others(leader, preferred)[0]) == 0
        assert cluster.leader("orders") is preferred
        for connection in (one, other):
            response, _ = connection.receive("Fetch", 12)
            assert response.responses[0].partitions[0].error_code == NOT_LEADER


def test_a_replica_that_missed_deleted_records_catches_up_and_leads(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("orders", configs={"segment.bytes": 1 << 20})
    absent = lead_from_preferred(cluster, "orders")
    cluster.produce("orders", 0, records(b"first"))
    absent.kill()
    for number in range(40):
        cluster.produce("orders", 0, records(b"%d" % number * 100_000))
    cluster.cli("topic", "trim", "orders", "--offset", 25)
    expected = cluster.read("orders")
    assert [record.offset for record in expected] == list(range(25, 41))
    cluster.heal()
    assert lead_from_preferred(cluster, "orders") is absent
    assert cluster.read("orders") == expected
    assert cluster.produce("orders", 0, records(b"next")) == 41


def test_offsets_survive_when_the_new_coordinator_has_missed_catalog_changes(make_cluster):
    """The returning node replays the deletion of a topic that exists again."""
    cluster = make_cluster(settings={"offsets.topic.num.partitions": 1})
    cluster.create_topic("orders")
    cluster.coordinator("billing")
    absent = lead_from_preferred(cluster, "__consumer_offsets")
    absent.kill()
    cluster.cli("topic", "delete", "orders")
    cluster.cli("topic", "create", "orders", "audit")
    for topic in ("orders", "audit"):
        cluster.cli("produce", topic, stdin="one\ntwo\n")
        cluster.cli("consume", topic, "-g", "billing", "-o", "start", "-n", 2)
    cluster.heal()
    assert lead_from_preferred(cluster, "__consumer_offsets") is absent

    def committed():
        response = cluster.ask("OffsetFetch", 5, absent, group_id="billing", topics=None)
        return {one.name: one.partitions[0].committed_offset for one in response.topics}

    assert wait_until(committed, "the group to be loaded") == {"audit": 2, "orders": 2}
