"""Rolling upgrades: from an older build, and with a protocol version that is held back."""

import pytest

from support import wait_until
from support.history_workload import HistoryWorkload
from support.old_releases import old_binary
from support.two_gateways import WitnessedCluster, wait_for_health

REFUSED = 2


def agreed(node):
    return node.admin_json("/cluster")["protocol_version"]


def restart(cluster, node, workload):
    node.stop()
    workload.wait_for_progress()
    cluster.start(node)
    wait_for_health(node, healthy=True)
    workload.wait_for_progress()


@pytest.mark.timeout(3600)
def test_a_cluster_is_upgraded_under_load_and_can_go_back_until_the_last_node(
    make_cluster, tmp_path
):
    old_build = old_binary()
    cluster = make_cluster(start=False)
    first, second, third = cluster.nodes
    for node in cluster.nodes:
        node.program = old_build
    cluster.start()
    cluster.create_topic("history", partitions=3)
    with HistoryWorkload(cluster, "history") as workload:
        for node in (first, second):
            node.program = None
            restart(cluster, node, workload)
        # The old node is down, and all that are up could read the new version.
        third.stop()
        cluster.create_topic("mixed", partitions=3)
        workload.wait_for_progress(records=400)
        assert (agreed(first), agreed(second)) == (2, 2)
        cluster.start(third)
        cluster.wait_until_in_sync("mixed")
        first.program = old_build
        restart(cluster, first, workload)
        for node in (first, third):
            node.program = None
            restart(cluster, node, workload)
        wait_until(lambda: all(agreed(node) == 3 for node in cluster.nodes), "version 3")
        third.stop()
        third.program = old_build
        assert third.try_start() == REFUSED
        assert "the cluster uses protocol version 3" in third.log().splitlines()[-1]
        third.program = None
        cluster.start(third)
        print(workload.judge(tmp_path))
    assert workload.client_errors == []
    cluster.assert_replicas_identical("history")


def test_a_witness_waits_while_one_node_holds_the_version_back(make_cluster):
    cluster = make_cluster(kind=WitnessedCluster, start=False)
    first, second, witness = cluster.nodes
    first.settings["cluster.protocol.version"] = 1
    witness.spawn()
    cluster.start(first, second)
    wait_until(lambda: "a witness needs protocol version 2" in witness.log(), "the reason")
    assert agreed(second) == 1
    first.stop()
    del first.settings["cluster.protocol.version"]
    cluster.start(first)
    assert witness.wait_until_serving() is None
    wait_for_health(first, healthy=True, failures_tolerated=1)
    assert agreed(first) == 3
