"""Replacing, adding, draining and removing nodes, and Kafka's APIs for reassignments."""

import json
import shutil
import subprocess
import time
from collections import Counter
from pathlib import Path

import pytest

from support import wait_until
from support.history_workload import HistoryWorkload
from support.kafka import Connection, Record, batch
from support.two_gateways import WitnessedCluster, roles, wait_for_health

RATE = "leader.replication.throttled.rate"
LARGE = batch([Record(None, bytes(100_000), int(time.time() * 1000))])
UNKNOWN_PARTITION, REPLICA_NOT_AVAILABLE, LOG_DIR_NOT_FOUND = 3, 9, 57
INVALID_FACTOR, INVALID_ASSIGNMENT, NO_REASSIGNMENT = 38, 39, 85


def report(node, path="/cluster"):
    return json.loads(node.admin("GET", path)[1])


def members(node):
    return {one["node_id"]: one for one in report(node)["members"]}


def wait_until_whole(cluster):
    """Waits until every live node reports health and exactly the live nodes as members."""
    for node in cluster.live():
        node.node_id = report(node)["node_id"]
    ids = {node.node_id for node in cluster.live()}
    for node in cluster.live():
        wait_until(
            lambda via=node: set(members(via)) == ids and report(via)["health"]["healthy"],
            f"{node} to see the healthy members {ids}",
        )


def replace(cluster, node):
    """Starts a node again with the same flags and an empty directory."""
    node.kill()
    shutil.rmtree(node.data_dir)
    node.start()


def three_of_four(make_cluster, **options):
    cluster = make_cluster(4, start=False, **options)
    for node in cluster.nodes:
        node.seeds = node.seeds[:3]
    cluster.start(*cluster.nodes[:3])
    return cluster


def logs_of(node, topic):
    return len(list(node.data_dir.glob(f"logs/{topic}-*")))


def reassign(cluster, topic, replicas, partition=0, version=0, **fields):
    partitions = [{"partition_index": partition, "replicas": replicas}]
    fields["topics"] = [{"name": topic, "partitions": partitions}]
    with Connection(cluster.live()[0].bootstrap) as kafka:
        response = kafka.ask("AlterPartitionReassignments", version, **fields)
    assert response.error_code == 0
    return response.responses[0].partitions[0].error_code


def reassignments(cluster):
    with Connection(cluster.live()[-1].bootstrap) as kafka:
        response = kafka.ask("ListPartitionReassignments", 0, topics=None)
    assert response.error_code == 0
    return [
        (list(one.replicas), list(one.adding_replicas), list(one.removing_replicas))
        for topic in response.topics
        for one in topic.partitions
    ]


def set_rate(cluster, rate):
    configs = [{"name": RATE, "config_operation": 0, "value": str(rate)}]
    resources = [{"resource_type": 4, "resource_name": "", "configs": configs}]
    with Connection(cluster.live()[0].bootstrap) as kafka:
        response = kafka.ask("IncrementalAlterConfigs", 1, resources=resources)
    assert response.responses[0].error_code == 0


def refusal(cluster, *arguments):
    result = cluster.cli("cluster", *arguments, check=False)
    assert result.returncode == 1, result.stdout
    return result.stderr


@pytest.mark.default
def test_an_empty_node_with_the_same_configuration_replaces_a_dead_one(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("events")
    cluster.produce("events", 0, LARGE)
    replace(cluster, cluster.nodes[0])
    wait_until_whole(cluster)
    assert sorted(cluster.partitions("events")[0].replicas) == [2, 3, 1001]
    cluster.assert_replicas_identical("events")


def test_a_replacement_under_load_restores_the_tolerance_of_a_failure(make_cluster, tmp_path):
    cluster = make_cluster()
    cluster.create_topic("history", partitions=3)
    founder, second, _ = cluster.nodes
    with HistoryWorkload(cluster, "history") as workload:
        workload.wait_for_progress()
        replace(cluster, founder)
        wait_until_whole(cluster)
        assert {node_id for node_id, one in members(second).items() if one["voter"]} == {2, 3, 1001}
        # Only the replacement's vote and replicas make a majority now.
        second.kill()
        for node in cluster.live():
            wait_until(lambda via=node: 2 not in cluster.brokers(via), "node 2 to be down")
        cluster.create_topic("later", factor=1)
        workload.wait_for_progress()
        cluster.heal()
        print(workload.judge(tmp_path))
    cluster.assert_replicas_identical("history")


@pytest.mark.parametrize(("is_named", "shards"), [(True, 2), (False, 1)])
def test_every_node_is_replaced_in_turn(make_cluster, tmp_path, is_named, shards):
    cluster = make_cluster(settings={"shards": shards})
    cluster.create_topic("history", partitions=4)
    with HistoryWorkload(cluster, "history") as workload:
        for node in [*cluster.nodes, cluster.nodes[0]]:
            workload.wait_for_progress()
            node.node_id = node.index + 1 if is_named else None
            replace(cluster, node)
            # The same configuration also starts the directory that it has made.
            node.kill()
            node.start()
            wait_until_whole(cluster)
        print(workload.judge(tmp_path))
    first = 1001 if is_named else 4
    assert [node.node_id for node in cluster.nodes] == [first + 3, first + 1, first + 2]
    cluster.assert_replicas_identical("history")


def test_two_gateways_and_their_witness_are_replaced_in_turn(make_cluster, tmp_path):
    cluster = make_cluster(kind=WitnessedCluster)
    cluster.create_topic("history", partitions=4)
    assert "never leads" in refusal(cluster, "transfer", "history", "--to", 3)
    with HistoryWorkload(cluster, "history") as workload:
        for node in cluster.nodes:
            workload.wait_for_progress()
            replace(cluster, node)
            node.node_id = report(node)["node_id"]
            for via in cluster.nodes:
                wait_until(lambda via=via, new=node.node_id: new in roles(via), "the new member")
                wait_for_health(via, healthy=True, failures_tolerated=1)
        assert roles(cluster.nodes[0]) == {1001: "data", 1002: "data", 1003: "witness"}
        cluster.cli("cluster", "rebalance")
        assert {one.replicas[0] for one in cluster.partitions("history")} == {1001, 1002}
        print(workload.judge(tmp_path))


def test_a_standby_is_replaced_by_a_standby(make_cluster):
    cluster = make_cluster(2)
    first, second = cluster.nodes
    wait_until(lambda: roles(first) == {1: "data", 2: "standby"}, "a standby")
    cluster.create_topic("events")
    cluster.produce("events", 0, LARGE)
    replace(cluster, second)
    second.node_id = 1001
    wait_until(lambda: roles(first) == {1: "data", 1001: "standby"}, "another standby")
    cluster.assert_replicas_identical("events")


def test_a_replacement_that_dies_before_it_is_filled_is_replaced_too(make_cluster):
    cluster = make_cluster(settings={RATE: 100_000})
    cluster.create_topic("events")
    for _ in range(40):
        cluster.produce("events", 0, LARGE)
    node = cluster.nodes[2]
    replace(cluster, node)
    wait_until(lambda: report(node, "/cluster/moves")["copied_bytes"], "a part of the copy")
    replace(cluster, node)
    set_rate(cluster, 50_000_000)
    wait_until_whole(cluster)
    assert node.node_id == 1002
    cluster.assert_replicas_identical("events")


def test_the_only_replica_of_a_dead_node_is_never_replaced_by_an_empty_one(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("single", replicas=[3])
    cluster.produce("single", 0, LARGE)
    cluster.nodes[2].kill()
    wait_until(lambda: cluster.brokers() == {1, 2}, "node 3 to be down")
    assert "single-0 cannot move, because it has no majority" in refusal(cluster, "remove", 3)
    replace(cluster, cluster.nodes[2])
    wait_until(
        lambda: report(cluster.nodes[0])["health"]["leaderless_partitions"] == ["single-0"],
        "the partition to be reported",
    )
    assert cluster.cli("cluster", "health", check=False).returncode == 1
    cluster.cli("topic", "delete", "single")
    wait_until_whole(cluster)


def test_a_fourth_node_gets_its_share_and_another_is_drained_and_removed(make_cluster, tmp_path):
    cluster = three_of_four(make_cluster, settings={"shards": 2})
    cluster.create_topic("history", partitions=8)
    first, second, *_, fourth = cluster.nodes

    def is_even():
        counts = [
            [one[name] for one in members(first).values()] for name in ("replicas", "leaders")
        ]
        return all(max(count) - min(count) <= 1 for count in counts)

    with HistoryWorkload(cluster, "history") as workload:
        workload.wait_for_progress()
        cluster.start(fourth)
        wait_until_whole(cluster)
        wait_until(is_even, "even shares")
        # A log has a directory only once its records are written back from the journal.
        wait_until(lambda: logs_of(fourth, "history") >= 4, "the new node's logs")

        assert "100%" in cluster.cli("cluster", "drain", 2).stderr
        drained = members(first)[2]
        assert (drained["state"], drained["replicas"], drained["leaders"]) == ("drained", 0, 0)
        wait_until(lambda: logs_of(second, "history") == 0, "the logs to be deleted")
        workload.wait_for_progress()
        cluster.cli("cluster", "drain", 2, "--undo")
        wait_until(is_even, "even shares again")

        cluster.cli("cluster", "remove", 2)
        wait_until(lambda: not second.is_running(), "the removed node to stop")
        assert second.try_start() == 2
        assert "node 2 was removed from the cluster" in second.log().splitlines()[-1]
        wait_until_whole(cluster)
        assert all(one["voter"] for one in members(first).values())
        print(workload.judge(tmp_path))
    cluster.assert_replicas_identical("history")


def test_a_node_in_a_new_rack_gets_a_replica_of_every_partition(make_cluster):
    cluster = make_cluster(4, start=False)
    for node, rack in zip(cluster.nodes, "aabc", strict=True):
        node.seeds, node.settings["broker.rack"] = node.seeds[:3], rack
    cluster.start(*cluster.nodes[:3])
    cluster.create_topic("events", partitions=6)
    cluster.start()
    wait_until_whole(cluster)
    found = Counter(node for one in cluster.partitions("events") for node in one.replicas)
    assert found == {1: 3, 2: 3, 3: 6, 4: 6}


def test_three_nodes_move_leaders_and_refuse_what_costs_a_majority(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("events", partitions=3)
    cluster.cli("cluster", "transfer", "events", "--to", 2)
    assert [(one.leader, one.replicas[0]) for one in cluster.partitions("events")] == [(2, 2)] * 3
    drained = json.loads(cluster.cli("cluster", "drain", 2, "--output", "json").stdout)
    assert drained["replicas_staying"] == 3
    assert 2 not in [one.leader for one in cluster.partitions("events")]
    assert "would lose its majority" in refusal(cluster, "drain", 3)
    cluster.cli("cluster", "drain", 2, "--undo")
    assert sorted(one.replicas[0] for one in cluster.partitions("events")) == [1, 2, 3]
    assert "add a node first" in refusal(cluster, "remove", 3)
    assert "the cluster has no node 9" in refusal(cluster, "remove", 9)
    cluster.nodes[2].kill()
    wait_until(lambda: cluster.brokers() == {1, 2}, "node 3 to be down")
    assert "1 of 3 voters remain" in refusal(cluster, "drain", 2)
    assert reassign(cluster, "events", [1, 3]) == INVALID_ASSIGNMENT


def test_a_copy_keeps_to_the_throttle_and_resumes_after_kills(make_cluster):
    cluster = make_cluster(settings={RATE: 1_000_000})
    cluster.create_topic("events", replicas=[1])
    for _ in range(100):
        cluster.produce("events", 0, LARGE)
    source, target, observer = cluster.nodes
    started = time.monotonic()
    assert reassign(cluster, "events", [2]) == 0
    assert reassignments(cluster) == [([2, 1], [2], [1])]

    def copied():
        return report(observer, "/cluster/moves")["copied_bytes"]

    for node, goal in ((target, 2_000_000), (source, 4_000_000)):
        wait_until(lambda goal=goal: copied() >= goal, "a part of the copy")
        node.kill()
        cluster.start(node)
        assert wait_until(copied, "the copy to continue") >= goal
    wait_until(lambda: not reassignments(cluster), "the end of the move")
    # A slow machine only makes this longer.
    assert time.monotonic() - started > 8
    assert len(cluster.read("events")) == 100
    wait_until(lambda: logs_of(source, "events") == 0, "the log to be deleted")


def test_a_partition_returns_to_nodes_that_have_deleted_it(make_cluster, tmp_path):
    cluster = make_cluster(settings={"shards": 2})
    cluster.create_topic("history", replicas=[1])
    with HistoryWorkload(cluster, "history") as workload:
        for replicas in ([2], [1], [2, 3], [1], [3, 2, 1], [2]):
            assert reassign(cluster, "history", replicas) == 0
            wait_until(lambda: not reassignments(cluster), f"the move to {replicas}")
            assert cluster.partitions("history", cluster.nodes[-1])[0].replicas == replicas
            workload.wait_for_progress()
        print(workload.judge(tmp_path))


def test_a_partition_that_has_returned_survives_a_kill(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("events", replicas=[1])
    cluster.produce("events", 0, LARGE)
    first = cluster.nodes[0]
    for node_id in (2, 1):
        assert reassign(cluster, "events", [node_id]) == 0
        wait_until(lambda: not reassignments(cluster), "the end of the move")
    first.kill()
    cluster.start(first)
    assert first.stored_batches("events", 0)
    assert len(cluster.read("events")) == 1


def test_kafkas_apis_answer_as_kafka_does(make_cluster):
    cluster = make_cluster(settings={RATE: 1000})
    cluster.create_topic("events", replicas=[1])
    for _ in range(20):
        cluster.produce("events", 0, LARGE)
    assert reassign(cluster, "events", None) == NO_REASSIGNMENT
    assert reassign(cluster, "missing", [1]) == UNKNOWN_PARTITION
    assert reassign(cluster, "events", [1], partition=1) == UNKNOWN_PARTITION
    for wrong in ([], [1, 1], [9]):
        assert reassign(cluster, "events", wrong) == INVALID_ASSIGNMENT
    guarded = {"version": 1, "allow_replication_factor_change": False}
    assert reassign(cluster, "events", [1, 2], **guarded) == INVALID_FACTOR
    assert reassign(cluster, "events", [3], **guarded) == 0
    assert cluster.partitions("events")[0][2:4] == ([3, 1], [1])
    assert reassign(cluster, "events", None) == 0
    wait_until(lambda: not reassignments(cluster), "the cancellation")
    assert cluster.partitions("events", cluster.nodes[-1])[0].replicas == [1]

    def move_to_directory(node, path, topic="events"):
        dirs = [{"path": str(path), "topics": [{"name": topic, "partitions": [0]}]}]
        response = cluster.ask("AlterReplicaLogDirs", 2, node, dirs=dirs)
        return response.results[0].partitions[0].error_code

    first, second, third = cluster.nodes
    assert move_to_directory(first, first.data_dir) == 0
    assert move_to_directory(first, "/elsewhere") == LOG_DIR_NOT_FOUND
    assert move_to_directory(first, first.data_dir, "missing") == UNKNOWN_PARTITION
    assert move_to_directory(second, second.data_dir) == REPLICA_NOT_AVAILABLE

    third.kill()
    cluster.create_topic("later", replicas=[1])
    topics = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
    quorum = cluster.ask("DescribeQuorum", 2, second, topics=topics).topics[0].partitions[0]
    ends = {one.replica_id: one.log_end_offset for one in quorum.current_voters}
    assert ends[quorum.leader_id] >= quorum.high_watermark > ends[3]


def test_kafkas_tools_reassign_elect_and_describe_the_quorum(make_cluster, tmp_path):
    cluster = make_cluster()
    cluster.create_topic("events", replicas=[1, 2])
    cluster.produce("events", 0, LARGE)

    def tool(name, *arguments):
        jars = Path(__file__).parents[2] / ".cache/kafka/libs/*"
        java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", jars]
        command = [*java, f"org.apache.kafka.tools.{name}", "--bootstrap-server", cluster.bootstrap]
        result = subprocess.run([*command, *arguments], capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    plan = tmp_path / "plan.json"
    moved = {"topic": "events", "partition": 0, "replicas": [3, 2, 1]}
    plan.write_text(json.dumps({"version": 1, "partitions": [moved]}))
    command = ("reassign.ReassignPartitionsCommand", "--reassignment-json-file", plan)
    assert "Successfully started" in tool(*command, "--execute", "--throttle", "5000000")
    wait_until(lambda: not reassignments(cluster), "the end of the move")
    assert "events-0 is completed" in tool(*command, "--verify")

    cluster.wait_for_partitions("events", lambda one: one.leader == 3, "the preferred leader")
    cluster.nodes[2].stop()
    cluster.heal()
    cluster.wait_until_in_sync("events")
    elected = tool(
        "LeaderElectionCommand", "--election-type", "preferred", "--all-topic-partitions"
    )
    assert "Successfully completed" in elected
    assert cluster.leader("events").node_id == 3
    status = tool("MetadataQuorumCommand", "describe", "--status")
    assert all(node.rpc_address in status for node in cluster.nodes)
    assert tool("MetadataQuorumCommand", "describe", "--replication").count("Follower") == 2
