"""A site's own programs share the flushes of its sensors, and the verdict names those that wait."""

import time

import pytest
from confluent_kafka import Consumer, TopicPartition

from support import PATIENCE_SECONDS, Broker, sensors, wait_until
from support.cluster import Cluster
from support.sensors import TOPIC, Sensors
from support.site_programs import CommittingConsumer, Dashboard, Flow

FLASH = {"storage.flash": "on", **sensors.SETTINGS}
EARLY = {"offsets.commit.early": "true"}


def flushes(broker):
    return broker.metrics().total("sluice_storage_journal_commits_total")


def new_cluster(directory, nodes, settings):
    cluster = Cluster(directory, nodes, settings)
    if nodes == 1:
        cluster.nodes[0].seeds = []
    return cluster


def commit_in_turn(bootstrap, offsets):
    """Returns the committed offset that the broker then reports."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "billing"})
    for offset in offsets:
        consumer.commit(offsets=[TopicPartition(TOPIC, 0, offset)], asynchronous=False)
    [found] = consumer.committed([TopicPartition(TOPIC, 0)], PATIENCE_SECONDS)
    consumer.close()
    return found.offset


@pytest.mark.timed
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(("live", "commits"), [("false", "poll"), ("true", "record")])
def test_a_flow_a_dashboard_and_a_consumer_share_flushes(tmp_path, nodes, live, commits):
    settings = FLASH | {"mqtt.live.delivery": live} | (EARLY if commits == "record" else {})
    with new_cluster(tmp_path, nodes, settings) as cluster:
        cluster.create_topic(TOPIC, 3, nodes)
        ports = [node.mqtt_port for node in cluster.nodes]
        with (
            Sensors(ports, 1),
            Flow(ports[0]) as flow,
            Dashboard(ports[-1]) as dashboard,
            CommittingConsumer(cluster.bootstrap, "historian", commits) as consumer,
        ):
            time.sleep(5)
            before = {node: flushes(node) for node in cluster.nodes}
            counts = {program: program.count for program in (flow, dashboard, consumer)}
            time.sleep(10)
            assert max(flushes(node) - count for node, count in before.items()) <= 250
            assert min(program.count - count for program, count in counts.items()) >= 900


@pytest.mark.parametrize("nodes", [pytest.param(1, marks=pytest.mark.default), 3])
def test_early_commits_share_flushes_and_survive_a_stop(tmp_path, nodes):
    with new_cluster(tmp_path, nodes, FLASH | EARLY) as cluster:
        cluster.create_topic(TOPIC, 1, nodes)
        commit_in_turn(cluster.bootstrap, [0])
        before = flushes(cluster.nodes[0])
        assert commit_in_turn(cluster.bootstrap, range(1, 201)) == 200
        assert flushes(cluster.nodes[0]) - before < 100
        for node in cluster.nodes:
            node.stop()
            node.start()
        assert commit_in_turn(cluster.bootstrap, []) == 200


def test_an_early_commit_is_flushed_without_other_traffic(tmp_path):
    with Broker(tmp_path, FLASH | EARLY) as broker:
        broker.cli("topic", "create", TOPIC)
        commit_in_turn(broker.bootstrap, [6, 7])
        time.sleep(3)
        broker.kill()
        broker.start()
        assert commit_in_turn(broker.bootstrap, []) == 7


def test_commits_wait_by_default_and_the_verdict_names_their_group(tmp_path):
    with Broker(tmp_path, FLASH) as broker:
        broker.stop()
        broker.start(variables={"SLUICE_TEST_TIMEOUT_DIVISOR": "10"})
        broker.cli("topic", "create", TOPIC)

        def named():
            before = flushes(broker)
            commit_in_turn(broker.bootstrap, range(300))
            assert flushes(broker) - before >= 300
            checks = broker.admin_json("/status")["checks"]
            return [check for check in checks if "consumer group 'billing'" in check["detail"]]

        [finding] = wait_until(named, "the group in the verdict")
        assert finding["name"] == "flash" and "offsets.commit.early" in finding["advice"]
