"""Founding, joining and returning: which directories become members, and which are refused."""

import shutil
import socket
import time

import pytest

from support import PATIENCE_SECONDS, wait_until
from support.broker_process import free_port
from support.kafka import Connection, Record, batch
from support.rebuilds import marker, wait_for_line

NOT_CONTROLLER = 41
REFUSED = 2
RECORD = Record(b"key", b"value", int(time.time() * 1000))


def assert_refused(node, reason):
    assert node.try_start() == REFUSED
    assert reason in node.log().splitlines()[-1]


def create(node, name):
    topic = {"name": name, "num_partitions": 1, "replication_factor": -1}
    topics = [topic | {"assignments": [], "configs": []}]
    with Connection(node.bootstrap) as kafka:
        return kafka.ask("CreateTopics", 5, topics=topics, timeout_ms=60_000).topics[0]


def found_in_order(cluster, order):
    *early, last = (cluster.nodes[index] for index in order)
    for node in cluster.nodes:
        node.node_id = None
    for node in early:
        node.spawn()
        wait_for_line(node, last.rpc_address)
    assert not any((node.data_dir / "sluice.meta").exists() for node in early)
    cluster.start(last)
    for node in cluster.nodes:
        wait_until(lambda via=node: cluster.brokers(via) == {1, 2, 3}, "three brokers")
        node.node_id = node.index + 1
    markers = [marker(node) for node in cluster.nodes]
    assert [one["node.id"] for one in markers] == ["1", "2", "3"]
    assert {(one["format"], one["founder"]) for one in markers} == {("4+extended-rules", "1")}
    assert len({one["cluster.id"] for one in markers}) == 1


@pytest.mark.default
def test_a_cluster_forms_without_ids_and_never_reuses_one(make_cluster):
    cluster = make_cluster(start=False)
    found_in_order(cluster, (2, 0, 1))
    cluster.create_topic("t")
    assert sorted(cluster.partitions("t")[0].replicas) == [1, 2, 3]
    cluster.produce("t", 0, batch([RECORD]))

    first = cluster.nodes[0]
    cluster_id = marker(first)["cluster.id"]
    first.kill()
    seeds, first.seeds = first.seeds, []
    assert_refused(first, "start it with --seeds")
    first.seeds = seeds
    shutil.rmtree(first.data_dir)
    address, first.rpc_address = first.rpc_address, f"{first.host}:{free_port()}"
    assert_refused(first, "node id 1 belongs to another data directory")

    first.node_id, first.rpc_address = None, address
    cluster.start(first)
    assert (marker(first)["node.id"], marker(first)["cluster.id"]) == ("4", cluster_id)
    first.node_id = 4
    assert [record.value for record in cluster.read("t")] == [RECORD.value]


# The case above has the sixth order.
@pytest.mark.parametrize("order", [(0, 1, 2), (0, 2, 1), (1, 0, 2), (1, 2, 0), (2, 1, 0)], ids=str)
def test_nodes_found_one_cluster_in_any_start_order(make_cluster, order):
    found_in_order(make_cluster(start=False), order)


def test_a_waiting_node_extends_the_start_timeout_and_stops_at_a_signal(make_cluster, tmp_path):
    cluster = make_cluster(start=False)
    node, path = cluster.nodes[0], str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(path)
        manager.settimeout(PATIENCE_SECONDS)
        node.spawn(variables={"NOTIFY_SOCKET": path})
        while cluster.nodes[2].rpc_address not in (message := manager.recv(4096).decode()):
            assert "READY" not in message
        assert message.startswith("STATUS=Waiting for ")
        assert manager.recv(4096).startswith(b"EXTEND_TIMEOUT_USEC=")
        # `systemctl restart` returns although the other nodes are missing.
        while "READY=1" not in (message := manager.recv(4096).decode()):
            assert node.is_running()
        assert "STATUS=Waiting for " in message
    missing = f"waiting for {cluster.nodes[1].rpc_address}"
    assert missing in node.admin("GET", "/")[1]
    for command in ("status", "doctor"):
        assert missing in node.cli(command, check=False).stdout
    node.stop()


def test_seeds_in_different_orders_give_one_cluster(make_cluster):
    cluster = make_cluster(start=False)
    for node in cluster.nodes:
        node.seeds = node.seeds[node.index :] + node.seeds[: node.index]
    cluster.start()
    assert len({marker(node)["cluster.id"] for node in cluster.nodes}) == 1


def test_two_clusters_never_merge(make_cluster):
    cluster = make_cluster(start=False)
    first, second, third = cluster.nodes
    seeds = first.seeds
    for node in (first, second):
        node.seeds = []
        node.start()
        assert create(node, f"of-{node.node_id}").error_code == 0
        node.stop()
        node.seeds = seeds
    cluster.start(first)
    before = marker(second)
    assert_refused(second, "two clusters never merge")
    assert marker(second) == before

    # While the first is away, the second is made the first seed and becomes a cluster too.
    first.stop()
    second.seeds = seeds[1:] + seeds[:1]
    cluster.start(second)
    cluster.start(first)
    third.spawn()
    wait_for_line(third, "waiting for the seeds to belong to one cluster")
    for node in (first, second):
        metadata = cluster.ask("Metadata", 9, node, topics=None, allow_auto_topic_creation=False)
        assert [broker.node_id for broker in metadata.brokers] == [node.node_id]
        assert [topic.name for topic in metadata.topics] == [f"of-{node.node_id}"]
    assert not (third.data_dir / "sluice.meta").exists()


def test_a_grown_node_keeps_its_topics_if_a_new_node_with_test_data_started_first(make_cluster):
    cluster = make_cluster(start=False)
    old, new, _ = cluster.nodes
    seeds = old.seeds
    for node, topic in ((old, "readings"), (new, "test")):
        node.seeds = []
        node.start()
        assert create(node, topic).error_code == 0
        node.stop()
        node.seeds = seeds
    new.spawn()
    wait_for_line(new, "may have the site's data")
    cluster.start(old)
    assert new.process.wait(PATIENCE_SECONDS) == REFUSED
    assert "to keep the seed's, start this node on an empty directory" in new.log()

    shutil.rmtree(new.data_dir)
    cluster.start()
    cluster.wait_for_partitions("readings", lambda state: len(state.in_sync) == 3, "three replicas")


def test_a_node_starts_without_a_quorum_and_changes_nothing(make_cluster):
    cluster = make_cluster()
    alone = cluster.nodes[1]
    assert create(alone, "before").error_code == 0
    for node in cluster.nodes:
        node.kill()
    alone.start()
    assert [sorted(one.replicas) for one in cluster.partitions("before")] == [[1, 2, 3]]
    assert not alone.is_ready()
    result = create(alone, "during")
    assert result.error_code == NOT_CONTROLLER
    assert "cannot reach a majority" in result.error_message

    cluster.start(cluster.nodes[2])
    assert create(alone, "during").error_code == 0
    cluster.start()
    cluster.wait_until_in_sync("during")


def test_a_follower_that_has_lost_acknowledged_records_catches_up_again(make_cluster, tmp_path):
    cluster = make_cluster()
    cluster.create_topic("events")
    follower = cluster.others(cluster.leader("events"))[0]
    follower.pause()
    shutil.copytree(follower.data_dir, tmp_path / "snapshot")
    follower.resume()
    for _ in range(20):
        cluster.produce("events", 0, batch([RECORD]))
    cluster.wait_until_in_sync("events")
    follower.kill()
    shutil.rmtree(follower.data_dir)
    shutil.copytree(tmp_path / "snapshot", follower.data_dir)
    cluster.start(follower)
    cluster.assert_replicas_identical("events")


def test_a_copy_from_before_the_growth_is_refused_when_the_others_return(make_cluster, tmp_path):
    cluster = make_cluster(start=False)
    first, seeds = cluster.nodes[0], cluster.nodes[0].seeds
    first.seeds = []
    cluster.start(first)
    cluster.create_topic("events")
    first.stop()
    shutil.copytree(first.data_dir, tmp_path / "single")
    first.seeds = seeds
    cluster.start()
    cluster.wait_for_partitions("events", lambda one: len(one.in_sync) == 3, "three replicas")
    for node in cluster.nodes:
        node.stop()
    shutil.rmtree(first.data_dir)
    shutil.copytree(tmp_path / "single", first.data_dir)
    cluster.start(first)
    cluster.start(*cluster.others(first))
    wait_until(lambda: "belongs to another data directory" in first.log(), "the refusal")
    # All brokers are listed until the two have elected a controller.
    wait_until(lambda: cluster.brokers(cluster.nodes[1]) == {2, 3}, "two brokers")
