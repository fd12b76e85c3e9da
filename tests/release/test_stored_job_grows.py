"""A gateway of the first release grows into a cluster with its mirror and its MQTT state.

The recordings have a batch that the centre stored and never acknowledged, unsent records, commands
that wait at the centre, sessions with pending messages and a QoS 2 publish without its PUBREL. The
old gateway is killed as soon as it has been copied, so the new nodes do all that is left.
"""

import shutil

import json_file
import pytest

from support import stored
from support.cluster import Cluster
from support.stored_cluster import (
    HERE,
    assert_mirror_continues,
    assert_mqtt_continues,
    unpack,
    wait_for_three_replicas,
)


@pytest.mark.parametrize("name", ["killed", "stopped"])
def test_mirror_and_mqtt_continue_on_the_new_nodes(name, tmp_path):
    expected = json_file.read(HERE / f"format-1/{name}.json")
    unpack(HERE / f"format-1/{name}.tar.xz", tmp_path)
    central = stored.central_broker(tmp_path)
    cluster = Cluster(tmp_path / "cluster", settings=stored.KEEP_FOREVER)
    for node in cluster.nodes:
        node.tables = stored.MIRROR.format(bootstrap=central.bootstrap)
    first = cluster.nodes[0]
    first.settings["shards"] = expected["shards"]
    shutil.move(tmp_path / "gateway/data", first.data_dir)
    with cluster:
        wait_for_three_replicas(cluster)
        first.kill()
        with central:
            assert_mirror_continues(cluster, central)
        assert_mqtt_continues(cluster, expected["mqtt"])
