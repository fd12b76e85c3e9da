"""A node that is busy, as when all clients reconnect, is not a node that has failed."""

import struct
import time

import pytest

from support.cluster_mqtt import connect, home, publish
from support.mqtt_client import PINGRESP, packet, string

SUBSCRIBE, UNSUBSCRIBE = 0x82, 0xA2
# Longer than a shard may go without a report of its progress.
LOAD_SECONDS = 6


@pytest.mark.timed
def test_a_saturated_home_stays_the_home(make_cluster):
    cluster = make_cluster()
    publish(cluster.nodes[0], "first", "elects a home")
    first = home(cluster)
    cluster.cli("cluster", "transfer", "mqtt", "--to", first.node_id)
    sensor = connect(first, "sensor")
    clients = [connect(first, f"c{number}") for number in range(300)]
    for number, client in enumerate(clients):
        request = struct.pack(">H", 1) + string(f"cmd/{number}")
        # Each request wakes a chain of tasks, so that some task is always ready.
        client.send((packet(SUBSCRIBE, request + b"\1") + packet(UNSUBSCRIBE, request)) * 1000)
    end = time.monotonic() + LOAD_SECONDS
    while time.monotonic() < end:
        sensor.ping()
        assert sensor.receive()[0] == PINGRESP
        time.sleep(0.02)
    assert not [node for node in cluster.nodes if "no heartbeat" in node.log()]
