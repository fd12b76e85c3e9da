"""Rolling upgrades from the last release."""

import contextlib
import threading

import pytest
from confluent_kafka import Consumer

from support import transactions, wait_until
from support.cluster_mirror import PARTITIONS, assert_once_and_in_order, mirror_table, single_centre
from support.cluster_mqtt import SETTINGS, Sensors
from support.history_workload import CLIENT_SETTINGS, HistoryWorkload
from support.old_releases import HELD_BACK, old_binary
from support.transforms import deploy
from support.two_gateways import wait_for_health

# That of the last release.
VERSION = 3


def agreed(node):
    return node.admin_json("/cluster")["protocol_version"]


class GroupMember:
    """A member of a consumer group that reads one topic while it is inside `with`."""

    def __init__(self, cluster, topic):
        self.seen = set()
        settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "billing"}
        settings |= {"auto.offset.reset": "earliest", "auto.commit.interval.ms": 200}
        self._consumer = Consumer(CLIENT_SETTINGS | settings)
        self._consumer.subscribe([topic])
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._is_over.set()
        self._thread.join()

    def wait_for_progress(self):
        count = len(self.seen)
        wait_until(lambda: len(self.seen) > count, "the group to read on")

    def _run(self):
        with contextlib.closing(self._consumer):
            while not self._is_over.is_set():
                messages = self._consumer.consume(1000, 0.1)
                self.seen |= {one.key() for one in messages if not one.error()}


def keys_of(cluster, topic):
    return [[one.key for one in cluster.read(topic, index)] for index in range(PARTITIONS)]


def assert_transactions_work(cluster):
    cluster.create_topic("orders")
    transactions.check_abort_and_commit(cluster.bootstrap, "orders")


@pytest.mark.timeout(3600)
def test_a_cluster_is_upgraded_under_load_and_can_go_back(make_cluster, tmp_path):
    """MQTT sensors feed a mirror; Kafka producers feed a transform, whose output a group reads."""
    old, centre = old_binary(), single_centre(make_cluster)
    cluster = make_cluster(settings=SETTINGS | HELD_BACK, start=False)
    first, second, third = cluster.nodes
    for node in cluster.nodes:
        node.program, node.tables = old, mirror_table(centre)
    cluster.start()
    for topic in ("history", "copy", "events"):
        cluster.create_topic(topic, PARTITIONS)
    deploy(cluster, "copy", "probe", "-i history -o copy --from-offset start")

    def wait_for_progress():
        for client in (workload, sensors, group):
            client.wait_for_progress()

    def restart(node, program):
        node.stop()
        wait_for_progress()
        node.program = program
        cluster.start(node)
        wait_for_health(node, healthy=True)
        wait_for_progress()

    with (
        GroupMember(cluster, "copy") as group,
        HistoryWorkload(cluster, "history", rate=50, sizes=(40, 900)) as workload,
    ):
        with Sensors(cluster, timeout=5, interval=0.2) as sensors:
            restart(first, None)
            restart(second, None)
            third.stop()
            cluster.create_topic("mixed", PARTITIONS)
            workload.wait_for_progress(records=200)
            cluster.start(third)
            cluster.wait_until_in_sync("mixed")
            restart(first, old)
            restart(first, None)
            restart(third, None)
            assert set(map(agreed, cluster.nodes)) == {VERSION}
            restart(third, old)
            assert_transactions_work(cluster)
            wait_for_progress()
        print(workload.judge(tmp_path))
        keys = keys_of(cluster, "history")
        wait_until(lambda: group.seen == set().union(*keys), "the group to read every record")
    assert workload.client_errors == []
    assert keys_of(cluster, "copy") == keys
    sensors.assert_stored()
    assert_once_and_in_order(cluster, centre)
    cluster.assert_replicas_identical("history")


def test_a_cluster_switches_to_the_new_version_after_its_last_upgrade(make_cluster):
    cluster = make_cluster(start=False)
    for node in cluster.nodes:
        node.program = old_binary()
    cluster.start()
    for node in cluster.nodes:
        assert agreed(node) == VERSION
        node.stop()
        node.program = None
        cluster.start(node)
        wait_for_health(node, healthy=True)
    wait_until(lambda: set(map(agreed, cluster.nodes)) == {VERSION + 1}, "the version")
    assert_transactions_work(cluster)
