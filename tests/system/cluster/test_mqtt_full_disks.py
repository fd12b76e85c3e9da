"""MQTT in a cluster whose disks are all full."""

import contextlib
import shutil
import time

import pytest

from support import loop_disk, wait_until
from support.cluster import Cluster
from support.cluster_mqtt import connect, home, stored
from support.full_disk import exhaust
from support.live import payloads, store
from support.mqtt_client import PUBACK, Closed


@pytest.mark.parametrize("shards", [1, 2])
def test_a_refused_message_does_not_cost_its_client_the_later_qos_0(tmp_path, shards):
    if reason := loop_disk.why_not():
        pytest.skip(reason)
    settings = {"shards": shards, "memory": "400M"}
    with Cluster(tmp_path, 3, settings, disks=True) as cluster:
        store(connect(cluster.nodes[0]), "first", "creates the topic")
        cluster.wait_until_in_sync("mqtt")
        for disk in cluster.disks:
            exhaust(disk.mount / "ballast", ["blocks"])
        for node in cluster.nodes:
            wait_until(lambda node=node: "nearly full" in node.log(), f"the warning of {node}")
        # The leaders first try to hand over.
        time.sleep(25)
        lamp, hub = connect(home(cluster), keep_alive=0), connect(home(cluster), "hub")
        lamp.subscribe(1, ("lamp", 0))
        hub.publish("hub/state", "online", 1, 1)
        for number in range(15):
            time.sleep(1)
            hub.publish("lamp", str(number))
            assert payloads(lamp, 1) == [str(number)]

        for disk in cluster.disks:
            shutil.rmtree(disk.mount / "ballast")
        assert hub.ends(60) == []

        def is_acknowledged():
            """The partition's leader may notice the space later than the home."""
            with contextlib.suppress(Closed):
                again = connect(cluster.nodes[0], "hub")
                again.publish("hub/state", "online", 1, 1, dup=True)
                return again.receive()[0] == PUBACK

        wait_until(is_acknowledged, "the PUBACK")
        assert set(stored(cluster, "mqtt")["hub/state"]) == {b"online"}
