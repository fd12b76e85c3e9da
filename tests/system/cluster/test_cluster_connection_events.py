"""`mqtt.events.topic` in a cluster: a new home ends the connections of the one before."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.cluster_mqtt import connect, home
from support.connection_events import SETTINGS, TOPIC, expect, online, records
from support.secure import table


def wait_for_topic(cluster):
    wait_until(lambda: TOPIC in cluster.cli("topic", "list").stdout, "the topic")
    cluster.wait_until_in_sync(TOPIC)
    cluster.wait_until_in_sync("__mqtt_sessions")


@pytest.mark.parametrize("end", [pytest.param("kill", marks=pytest.mark.default), "stop"])
def test_a_failover_ends_the_connections_of_the_old_home(tmp_path, end):
    with Cluster(tmp_path, 3, SETTINGS) as cluster:
        read = partial(cluster.read, TOPIC)
        gone = connect(cluster.nodes[0], "gone")
        old_home = home(cluster)
        other = cluster.others(old_home)[0]
        back = connect(other, "back")
        wait_for_topic(cluster)
        expect(read, {"gone": ["connected"], "back": ["connected"]})
        relayed = json.loads(read()[-1].value)
        assert relayed["address"] == "{}:{}".format(*back.socket.getsockname())

        getattr(old_home, end)()
        gone.ends()
        back = connect(other, "back")
        history = ["connected", "broker_stop"]
        expect(read, {"gone": history, "back": [*history, "connected"]})
        assert (b"the broker stopped" in read()[2].value) == (end == "stop")
        assert json.loads(read()[-1].value)["run"] != relayed["run"]


@pytest.mark.default
def test_the_checkpoint_is_stored_with_two_shards(tmp_path):
    with Cluster(tmp_path, 3, SETTINGS | {"shards": 2, "memory": "400M"}) as cluster:
        pump = connect(cluster.nodes[0], "pump", keep_alive=0)
        wait_for_topic(cluster)

        def is_saved():
            assert not any("failed to append" in node.log() for node in cluster.nodes)
            keys = [record.key for record in cluster.read("__mqtt_sessions")]
            return f"O{TOPIC}\0pump".encode() in keys

        wait_until(is_saved, "the checkpoint")
        assert pump.is_quiet()


def test_the_list_is_true_after_each_node_was_cut_off_during_reconnects(tmp_path):
    with Cluster(tmp_path, 3, SETTINGS) as cluster:
        clients = {"first": connect(cluster.nodes[0], "first")}
        wait_for_topic(cluster)
        for node in cluster.nodes:
            other = cluster.others(node)[0]
            for number in range(20):
                if number == 10:
                    node.pause()
                client_id = f"device-{node.host}-{number % 15}"
                clients[client_id] = connect(other, client_id, timeout=2)
            node.resume()
            wait_for_topic(cluster)
        for client in clients.values():
            client.close()
        last = connect(cluster.nodes[0], "last")
        wait_until(lambda: online(cluster.read(TOPIC)) == {"last"}, "only the last client")
        assert last.is_quiet()


def test_on_flash_events_alone_flush_once_in_ten_seconds(tmp_path):
    with Cluster(tmp_path, 3, SETTINGS | {"storage.flash": "on"}) as cluster:

        def flushes():
            name = "sluice_storage_journal_commits_total"
            return [node.metrics().total(name) for node in cluster.nodes]

        clients = [connect(cluster.nodes[0], "first")]
        wait_for_topic(cluster)
        time.sleep(5)
        before = flushes()
        started = time.monotonic()
        while time.monotonic() < started + 29:
            clients.append(connect(cluster.nodes[0], f"device-{len(clients)}", keep_alive=0))
            time.sleep(0.2)
        added = [count - earlier for count, earlier in zip(flushes(), before, strict=True)]
        assert all(2 <= count <= 3 for count in added), added


@pytest.mark.timed
def test_a_stop_of_all_nodes_tells_the_centre(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        keys = {"name": "hq", "site": "plant", "bootstrap": centre.bootstrap, "topics": [TOPIC]}
        cluster = Cluster(tmp_path / "site", 3, SETTINGS)
        for node in cluster.nodes:
            node.tables = table("mirror", keys)
        with cluster, ThreadPoolExecutor(3) as threads:
            door = connect(cluster.nodes[0], "door")
            wait_until(lambda: online(records(centre)), "the client at the centre")
            wait_for_topic(cluster)
            list(threads.map(lambda node: node.stop(), cluster.nodes))
            assert not online(records(centre))
            door.close()
