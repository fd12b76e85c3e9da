"""A gateway of the first release grows into a cluster with its mirror and its MQTT state.

The recordings have a batch that the centre stored and never acknowledged, unsent records, commands
that wait at the centre, sessions with pending messages and a QoS 2 publish without its PUBREL. The
old gateway is killed as soon as it has been copied, so the new nodes do all that is left.
"""

import contextlib
import shutil

import json_file
import pytest
import stored
from test_stored_cluster import HERE, NEW, at_leader, unpack, wait_for_three_replicas
from test_stored_directories import receive, without_origin

import mqtt_client
from support import wait_until
from support.cluster import Cluster
from support.kafka import Connection, batch

UPLINKS = [("sensors.heat", 0), ("sensors.heat", 1), ("sensors.flow", 0)]


def connect(node, client_id, clean=True):
    def attempt():
        with contextlib.suppress(mqtt_client.Closed, AssertionError):
            return stored.mqtt(node, client_id, clean)

    return wait_until(attempt, f"{node} to accept {client_id}")


def read(cluster, topic, index=0):
    return at_leader(cluster, topic, index, lambda kafka: kafka.read(topic, index))


def assert_mirror_continues(cluster, central):
    def is_at_end(name, index):
        lanes = stored.mirror_status(cluster.live()[0], "headquarters").get("lanes", [])
        cursors = {(one["topic"], one["partition"]): one["cursor"] for one in lanes}
        return cursors.get((name, index)) == cluster.end_offset(name, index)

    with Connection(central.bootstrap) as remote:
        for name, index in UPLINKS:
            cluster.produce(name, index, batch([NEW]))
            wait_until(lambda place=(name, index): is_at_end(*place), f"the end of {name}-{index}")
            arrived = remote.read(f"plant-7.{name}", index)
            assert without_origin(arrived) == read(cluster, name, index)
        origins = [dict(one.headers)["_o"] for one in remote.read("plant-7.sensors.heat")]
        assert origins == [origins[0][:-8] + n.to_bytes(8, "big") for n in range(len(origins))]

        remote.produce("commands", 0, batch([NEW]))
        wait_until(lambda: read(cluster, "central.commands")[-1].value == NEW.value, "the command")
        assert without_origin(read(cluster, "central.commands")) == remote.read("commands")
    status = stored.mirror_status(cluster.live()[0], "headquarters")
    for counter in ("gaps", "missing_records", "possible_duplicate_batches", "conflicts"):
        assert status[counter] == 0, counter
    assert stored.mirror_status(cluster.live()[0], "archive")["link"] == "paused"


def assert_mqtt_continues(cluster, expected):
    one, other = cluster.live()
    for client_id, pending in expected["sessions"].items():
        client = connect(one, client_id, clean=False)
        assert client.session_present
        # A new message marks the end: anything extra would arrive before it.
        marker = [pending[-1][0], "in the cluster"]
        stored.publish(other, *marker)
        assert [receive(client) for _ in range(len(pending) + 1)] == [*pending, marker]
        client.disconnect()

    client = connect(other, "reader")
    assert client.subscribe(1, ("status/#", 1)) == [1]
    assert dict(receive(client) for _ in expected["retained"]) == expected["retained"]
    assert one.admin_json("/mqtt")["retained_messages"] == len(expected["retained"])

    unreleased = expected["unreleased"]
    topic, payload, packet_id = (unreleased[key] for key in ("topic", "payload", "packet_id"))
    client = connect(other, unreleased["client"], clean=False)
    for text, is_resend in ((payload, True), ("same packet id, new message", False)):
        client.publish(topic, text, qos=2, packet_id=packet_id, dup=is_resend)
        client.expect(mqtt_client.PUBREC, packet_id)
        client.release(packet_id)
        client.expect(mqtt_client.PUBCOMP, packet_id)
    values = [one.value.decode() for one in read(cluster, "mqtt") if one.key == topic.encode()]
    assert values == [payload, "same packet id, new message"]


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
