"""The clusters that `record_clusters.py` stored for each release open whole, and work continues."""

import json_file
import pytest
import stored_services
from record_clusters import set_throttle

from support import stored
from support.cluster import Cluster
from support.stored_cluster import (
    HERE,
    assert_clients_continue,
    assert_mirror_continues,
    assert_mqtt_continues,
    contents,
    unpack,
)
from support.two_gateways import roles, wait_for_health

RELEASES = sorted({"clusters-e69becd", *(path.name for path in HERE.glob("clusters-*"))})
if stored.IS_DEFAULT_SUITE:
    # Builds shortly before 42fb9c4d and 809d1856 wrote these, in the same formats.
    RELEASES.remove("clusters-0.2.0")
    RELEASES.remove("clusters-0.3.0")


@pytest.mark.parametrize("release", RELEASES)
def test_three_killed_nodes_finish_their_move_and_survive_a_failure(release, tmp_path):
    expected = json_file.read(HERE / release / "three.json")
    unpack(HERE / release / "three.tar.xz", tmp_path)
    central = stored.central_broker(tmp_path)
    cluster = Cluster(tmp_path, settings=stored.KEEP_FOREVER | {"shards": 2})
    first, second, _ = cluster.nodes
    for node in cluster.nodes:
        node.tables = stored.MIRROR.format(bootstrap=central.bootstrap)
    listeners = [stored_services.add_listener(node) for node in cluster.nodes]
    with cluster:
        wait_for_health(first, leaderless=0)
        set_throttle(cluster, 100_000_000)
        for topic in ("moved", "moving"):
            cluster.wait_for_partitions(topic, lambda one: one.replicas == [3], "the move")
        wait_for_health(first, healthy=True)
        cluster.cli("cluster", "transfer", "copied", "--to", 3)
        first.kill()
        assert contents(cluster) == expected["contents"]
        assert_clients_continue(cluster, expected)
        with central:
            assert_mirror_continues(cluster, central)
        assert_mqtt_continues(cluster, expected["mqtt"])
        stored_services.assert_in_force(second, listeners[1])


@pytest.mark.parametrize("release", RELEASES)
def test_a_standby_follows_its_primary_again_and_can_be_promoted(release, tmp_path):
    expected = json_file.read(HERE / release / "standby.json")
    unpack(HERE / release / "standby.tar.xz", tmp_path)
    with Cluster(tmp_path, 2, stored.KEEP_FOREVER) as cluster:
        primary, standby = cluster.nodes
        wait_for_health(primary, healthy=True)
        assert roles(standby) == {1: "data", 2: "standby"}
        primary.kill()
        wait_for_health(standby, nodes_down=[1])
        standby.cli("cluster", "promote", "--force")
        assert contents(cluster) == expected["contents"]
        assert_clients_continue(cluster, expected)
