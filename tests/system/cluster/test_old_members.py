"""A cluster has no members of a release before 0.7.0."""

import pytest

from support import wait_until
from support.kafka import Record, batch
from support.old_releases import old_binary
from support.rebuilds import last_line
from support.two_gateways import wait_for_health

RELEASE_0_6_0 = "9b2d9cf6"
REFUSED = 2
TOO_OLD = "this release is too old for its cluster"


def start_with(make_cluster, programs, shards=1):
    cluster = make_cluster(settings={"shards": shards}, start=False)
    for node, program in zip(cluster.nodes, programs, strict=True):
        node.program = program
    cluster.start()
    cluster.create_topic("t")
    produce(cluster, b"first")
    cluster.wait_until_in_sync("t")
    return cluster


def produce(cluster, value):
    cluster.produce("t", 0, batch([Record(None, value, 1)]))


def assert_stores_more(cluster):
    produce(cluster, b"second")
    assert [record.value for record in cluster.read("t")] == [b"first", b"second"]


def snapshot(node):
    paths = [node.data_dir, *node.data_dir.rglob("*")]
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in paths}


def assert_upgrade_is_refused(node):
    before, node.program = snapshot(node), None
    assert node.try_start() == REFUSED
    assert "upgrade the cluster through 0.7 first" in last_line(node)
    assert snapshot(node) == before


@pytest.mark.parametrize("shards", [1, 2])
def test_a_first_start_beside_old_members_exits_and_the_advice_works(make_cluster, shards):
    old = old_binary(RELEASE_0_6_0)
    cluster = start_with(make_cluster, [old] * 3, shards)
    cluster.nodes[0].stop()
    assert_upgrade_is_refused(cluster.nodes[0])
    cluster.nodes[0].program = old
    cluster.start()
    for program in (old_binary(), None):
        for node in cluster.nodes:
            node.stop()
            node.program = program
            cluster.start(node)
            wait_for_health(node, healthy=True)
    assert_stores_more(cluster)


def test_an_old_member_is_found_although_it_is_no_seed(make_cluster):
    cluster = start_with(make_cluster, [old_binary(), old_binary(), old_binary(RELEASE_0_6_0)])
    first, second, _ = cluster.nodes
    first.stop()
    first.seeds = [first.rpc_address, second.rpc_address]
    assert_upgrade_is_refused(first)


def test_nodes_are_upgraded_together_and_a_forgotten_one_stops_nothing(make_cluster):
    cluster = start_with(make_cluster, [old_binary(RELEASE_0_6_0)] * 3)
    first, second, forgotten = cluster.nodes
    for node in cluster.nodes:
        node.stop()
    first.program = second.program = None
    cluster.start(first, second)
    wait_for_health(first, nodes_down=[3])
    forgotten.spawn()
    wait_until(lambda: not forgotten.is_running(), "the old node to exit")
    assert TOO_OLD in last_line(forgotten)
    assert_stores_more(cluster)
    forgotten.program = None
    cluster.start(forgotten)
    wait_for_health(forgotten, healthy=True)


def test_an_old_spare_with_an_empty_card_is_refused_and_then_upgraded(make_cluster):
    cluster = start_with(make_cluster, [None] * 3)
    spare = cluster.nodes[2]
    cluster.wipe(spare)
    spare.program = old_binary(RELEASE_0_6_0)
    spare.spawn()
    wait_until(lambda: not spare.is_running(), "the old node to exit")
    assert TOO_OLD in last_line(spare)
    assert_stores_more(cluster)
    spare.program = None
    cluster.start(spare)
    wait_for_health(spare, healthy=True)


def test_an_old_card_gets_no_vote_as_the_second_of_two_voters(make_cluster):
    cluster = make_cluster(2, settings={"cluster.two.voters": True}, start=False)
    first, second = cluster.nodes
    first.seeds = [first.rpc_address]
    cluster.start(first)
    cluster.create_topic("t", replicas=[1])
    produce(cluster, b"first")
    second.program = old_binary(RELEASE_0_6_0)
    second.spawn()
    wait_until(lambda: "a release before 0.7.0" in first.log(), "the refusal")
    second.kill()
    assert_stores_more(cluster)
    cluster.create_topic("u", replicas=[1])
    second.program = None
    cluster.start(second)
    wait_for_health(first, healthy=True, critical_nodes=[1, 2])


def test_one_upgraded_node_does_not_stop_an_old_majority(make_cluster):
    cluster = start_with(make_cluster, [old_binary(RELEASE_0_6_0)] * 3)
    *old_nodes, upgraded = cluster.nodes
    for node in cluster.nodes:
        node.stop()
    upgraded.program = None
    upgraded.start()
    cluster.start(*old_nodes)
    wait_until(lambda: upgraded.log().count("a release before 0.7.0") == 2, "both refusals")
    for node in old_nodes:
        wait_until(lambda old=node: "no protocol version in common" in old.log(), "the refusal")
    upgraded.stop()
    assert_stores_more(cluster)
    assert all(node.is_running() for node in old_nodes)


def test_a_later_start_beside_an_old_node_goes_on(make_cluster):
    cluster = start_with(make_cluster, [None] * 3)
    first, second, old = cluster.nodes
    for node in cluster.nodes:
        node.stop()
    old.program = old_binary(RELEASE_0_6_0)
    old.start()
    cluster.start(first, second)
    wait_until(lambda: not old.is_running(), "the old node to exit")
    assert_stores_more(cluster)
