"""The suites of real clients against three nodes, one of which is killed in the middle."""

import os
import subprocess
import time
from pathlib import Path

import pytest

RUN = Path(__file__).resolve().parents[2] / "clients/run"
# Many cases write records with old timestamps.
SETTINGS = {"shards": 2, "log.retention.check.interval.ms": 86_400_000}
# The cases that assert that there is one broker or one replica.
SINGLE_NODE_CASES = {
    "confluent": [
        "test_created_topic_is_listed_and_described",
        "test_cluster_has_an_id_a_controller_and_this_node",
    ],
    "kcat": ["test_metadata_lists_brokers_topics_and_partitions"],
    "kafka-python": [
        "test_cluster_log_dirs_producers_and_leaders_are_described",
        # Its admin client lists groups at the brokers that it knew before the kill.
        "test_group_offsets_are_altered_listed_and_deleted",
        "test_group_with_members_is_described_and_not_deleted",
    ],
    "aiokafka": [],
    "old": [],
    "java": [
        "validate only creates nothing",
        "bad new topics are refused, each with its error",
        "cluster and its features are described",
        # If the new topic has another leader, the client takes it for a truncation of the old one.
        "consumer goes on after its topic was made again",
    ],
    "kafkajs": [
        "cluster has an id, a controller and this broker",
        "topic with too many replicas is refused",
        "topics are created, described, extended and deleted",
    ],
    "go": ["TestFranzDescribe", "TestFranzRefusals", "TestKafkaGoConnection"],
}


@pytest.mark.parametrize("suite", [name for name in SINGLE_NODE_CASES if name != "java"])
def test_a_client_suite_passes_while_a_node_is_killed(make_cluster, tmp_path, suite):
    cluster = make_cluster(settings=SETTINGS)
    # The suites take one address, so that node stays. So does the controller: most of these admin
    # clients give up when it dies under a request. The victim leads a third of the partitions.
    entry = cluster.node(cluster.metadata().controller_id)
    run_suite_and_kill(cluster, suite, entry, cluster.others(entry)[0], tmp_path)


def test_the_java_suite_passes_while_the_controller_is_killed(make_cluster, tmp_path):
    cluster = make_cluster(settings=SETTINGS)
    controller = cluster.node(cluster.metadata().controller_id)
    entry = cluster.others(controller)[0]
    killed_controller = run_suite_and_kill(cluster, "java", entry, controller, tmp_path)
    assert killed_controller, "another node had become the controller before the kill"


def run_suite_and_kill(cluster, suite, entry, victim, tmp_path):
    """Asserts that the suite passes. Returns whether the victim was the controller when it died."""
    skipped = SINGLE_NODE_CASES[suite]
    variables = {
        "BOOTSTRAP": entry.bootstrap,
        "BROKER": "sluice",
        "REPLICAS": "3",
        "SKIP_CASES": "|".join(skipped),
        "PYTEST_ADDOPTS": f"-k 'not ({' or '.join(skipped)})'" if skipped else "",
    }
    with (tmp_path / "suite.log").open("w") as log:
        process = subprocess.Popen([RUN, suite], env=os.environ | variables, stdout=log, stderr=log)
    try:
        # Most cases create a topic, so a few topics show that the suite is under way.
        while process.poll() is None and len(cluster.metadata(None, entry).topics) < 4:
            time.sleep(0.05)
        was_running = process.poll() is None
        was_controller = cluster.node(cluster.metadata((), entry).controller_id) is victim
        victim.kill()
        code = process.wait()
    finally:
        process.kill()
    output = (tmp_path / "suite.log").read_text()
    assert code == 0, output
    assert was_running, "the suite ended before the kill"
    print(output)
    return was_controller
