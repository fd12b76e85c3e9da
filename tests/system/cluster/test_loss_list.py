"""Every node reports the losses of the whole site, whichever node has recorded them."""

import time

import pytest

from support import Broker, free_port, wait_until
from support.kafka import Record, batch
from support.losses import entries, mirror_table, wait_for_entries
from support.readers import wait_for_readers

TRIMMED = ("t", 0, 3, "mirror", "hq", "trim", "lost")


def with_backlog(make_cluster, centre=None, replicas=None):
    cluster, table = make_cluster(start=False), mirror_table(centre or f"127.0.0.1:{free_port()}")
    for node in cluster.nodes:
        node.tables = table
    cluster.start()
    cluster.create_topic("t", replicas=replicas)
    cluster.produce("t", 0, batch([Record(None, b"reading", -1)] * 10))
    return cluster


@pytest.mark.default
def test_a_node_that_was_away_learns_what_a_dead_leader_has_recorded(make_cluster):
    cluster = with_backlog(make_cluster)
    leader = cluster.leader("t")
    away, survivor = cluster.others(leader)
    away.stop()
    leader.cli("topic", "trim", "t", "--offset", 4)
    wait_until(lambda: entries(survivor), "the copy")
    recorded = entries(leader)
    assert {one[:6] for one in recorded} == {TRIMMED[:6]}
    leader.kill()
    cluster.start(away)
    wait_for_entries(away, *recorded)


def test_the_losses_of_successive_leaders_count_once(make_cluster):
    cluster = with_backlog(make_cluster)
    leader = cluster.leader("t")
    leader.cli("topic", "trim", "t", "--offset", 4)
    leader.kill()
    cluster.leader("t").cli("topic", "delete", "t")
    cluster.start(leader)
    for node in cluster.nodes:
        wait_for_entries(node, TRIMMED, ("t", 4, 9, "mirror", "hq", "topic_deleted", "lost"))
    missing = "sluice_mirror_missing_records_total"
    wait_until(lambda: sum(one.metrics().total(missing) for one in cluster.nodes) == 10, "the sum")


def test_a_recovery_lists_where_records_may_be_lost(make_cluster):
    cluster = with_backlog(make_cluster)
    survivor = cluster.leader("t")
    for node in cluster.others(survivor):
        node.kill()
    wait_until(lambda: survivor.admin("POST", "/cluster/recovery")[0] == 200, "the recovery")
    assert entries(survivor) == {("t", 10, None, "all", "", "recovery", "possible")}


def test_a_node_frozen_during_a_deletion_lists_no_delivered_records(make_cluster, tmp_path):
    with Broker(tmp_path / "centre") as centre:
        cluster = with_backlog(make_cluster, centre.bootstrap)
        leader = cluster.leader("t")
        wait_until(lambda: leader.metrics().total("sluice_mirror_records_total"), "the mirror")
        wait_for_readers(leader, "lag_records", mirror=0)
        frozen = cluster.others(leader)[0]
        frozen.pause()
        wait_until(lambda: frozen.node_id not in cluster.brokers(leader), "the detection")
        leader.cli("topic", "delete", "t")
        time.sleep(3)
        frozen.resume()
        wait_until(lambda: not cluster.partitions("t", frozen), "the deletion")
        # Longer than it waits for the leader's list.
        time.sleep(13)
        assert entries(frozen) == set()


@pytest.mark.parametrize(("replicas", "last"), [([3], None), ([2, 3], 9)])
def test_the_deletion_of_a_partition_without_a_leader_is_listed(make_cluster, replicas, last):
    cluster = with_backlog(make_cluster, replicas=replicas)
    cluster.node(3).kill()
    for node in cluster.live():
        cluster.wait_for_partitions("t", lambda one: one.leader == -1, "no leader", node)
    cluster.node(1).cli("topic", "delete", "t")
    wait_for_entries(cluster.node(1), ("t", 0, last, "mirror", "hq", "topic_deleted", "possible"))
