"""Replacements and removals where a role, a protocol version or two replicas are in the way."""

import pytest

from support import wait_until
from support.history_workload import HistoryWorkload
from support.kafka import Record, batch
from support.two_gateways import WitnessedCluster, health, roles, wait_for_health


def send(cluster, topic, value):
    cluster.produce(topic, 0, batch([Record(None, value, -1)]))


def values(cluster, topic):
    return [record.value for record in cluster.read(topic)]


def kill(node, seen_from):
    node.kill()
    wait_until(lambda: node.node_id in health(seen_from)["nodes_down"], f"{node} to be down")


def wait_for_members(via, expected):
    wait_until(lambda: roles(via) == expected, f"the members {expected}")
    wait_for_health(via, healthy=True)


def test_a_node_that_waits_during_a_promotion_becomes_the_standby(make_cluster):
    cluster = make_cluster(2)
    first, second = cluster.nodes
    wait_for_members(second, {1: "data", 2: "standby"})
    cluster.create_topic("t", configs={"min.insync.replicas": 2})
    send(cluster, "t", b"one")
    kill(first, second)
    cluster.wipe(first)
    first.spawn()
    wait_until(lambda: "admission by" in first.log(), "the empty node to wait")
    second.cli("cluster", "promote", "--force")
    # If the promotion overtook a request of its own, the id 3 is used up.
    expected = [{2: "data", new: "standby"} for new in (3, 1001)]
    wait_until(lambda: roles(second) in expected, "a new standby")
    wait_for_health(second, healthy=True, critical_nodes=[2])
    assert first.wait_until_serving() is None
    send(cluster, "t", b"two")
    assert values(cluster, "t") == [b"one", b"two"]


@pytest.mark.parametrize("is_dead", [True, False])
def test_a_witness_is_removed_and_another_one_joins(make_cluster, tmp_path, is_dead):
    cluster = make_cluster(kind=WitnessedCluster)
    first, _, witness = cluster.nodes
    wait_for_health(first, healthy=True, failures_tolerated=1)
    cluster.create_topic("history", partitions=4)
    with HistoryWorkload(cluster, "history") as workload:
        workload.wait_for_progress()
        if is_dead:
            kill(witness, first)
        first.cli("cluster", "remove", "3")
        wait_until(lambda: sorted(roles(first).values()) == ["data", "standby"], "a standby")
        wait_for_health(first, healthy=True, failures_tolerated=0)
        workload.wait_for_progress()
        cluster.wipe(witness)
        cluster.start(witness)
        wait_for_members(first, {1: "data", 2: "data", 4: "witness"})
        wait_for_health(first, healthy=True, failures_tolerated=1)
        first.kill()
        workload.wait_for_progress()
        cluster.heal()
        print(workload.judge(tmp_path))


def test_partitions_with_two_replicas_lose_nothing_when_one_is_replaced(make_cluster, tmp_path):
    cluster = make_cluster(settings={"shards": 2})
    first, second, third = cluster.nodes
    cluster.create_topic("history", partitions=6, factor=2)
    with HistoryWorkload(cluster, "history") as workload:
        for node, ids in ((second, [1, 3, 4]), (third, [1, 4, 5])):
            workload.wait_for_progress()
            cluster.wipe(node)
            cluster.start(node)
            wait_for_members(first, dict.fromkeys(ids, "data"))
        workload.wait_for_progress()
        print(workload.judge(tmp_path))
    cluster.assert_replicas_identical("history")
