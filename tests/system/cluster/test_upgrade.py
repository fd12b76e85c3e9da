"""Rolling upgrades: from an older build, and with a protocol version that is held back."""

import contextlib
import threading

import pytest
from confluent_kafka import Consumer

from support import transactions, wait_until
from support.cluster_mirror import PARTITIONS, assert_once_and_in_order, mirror_table, single_centre
from support.cluster_mqtt import SETTINGS, Sensors
from support.history_workload import CLIENT_SETTINGS, HistoryWorkload
from support.old_releases import LAST_RELEASE, old_binary
from support.transforms import deploy
from support.two_gateways import WitnessedCluster, wait_for_health

REFUSED = 2
NEWEST_VERSION = 3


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
@pytest.mark.parametrize(
    ("release", "version"),
    [
        ("e69becd", 2),
        ("42fb9c4d", 3),
        ("809d1856", 3),
        ("a9a7af3b", 3),
        ("beb1c876", 3),
        (LAST_RELEASE, 3),
    ],
)
def test_a_cluster_is_upgraded_under_load_and_can_go_back_until_the_last_node(
    make_cluster, tmp_path, release, version
):
    """MQTT sensors feed a mirror; Kafka producers feed a transform, whose output a group reads."""
    old, centre = old_binary(release), single_centre(make_cluster)
    cluster = make_cluster(settings=SETTINGS, start=False)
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
            # The old node is down, and all that are up could read the new version.
            third.stop()
            cluster.create_topic("mixed", PARTITIONS)
            workload.wait_for_progress(records=200)
            assert (agreed(first), agreed(second)) == (version, version)
            cluster.start(third)
            cluster.wait_until_in_sync("mixed")
            restart(first, old)
            restart(first, None)
            restart(third, None)
            wait_until(lambda: set(map(agreed, cluster.nodes)) == {NEWEST_VERSION}, "the version")
            third.stop()
            third.program = old
            if version < NEWEST_VERSION:
                assert third.try_start() == REFUSED
                refusal = f"the cluster uses protocol version {NEWEST_VERSION}"
                assert refusal in third.log().splitlines()[-1]
                third.program = None
            cluster.start(third)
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


def test_a_witness_waits_while_one_node_holds_the_version_back(make_cluster):
    cluster = make_cluster(kind=WitnessedCluster, start=False)
    first, second, witness = cluster.nodes
    first.settings["cluster.protocol.version"] = 1
    witness.spawn()
    cluster.start(first, second)
    wait_until(lambda: "a witness needs protocol version 2" in witness.log(), "the reason")
    assert agreed(second) == 1
    first.stop()
    del first.settings["cluster.protocol.version"]
    cluster.start(first)
    assert witness.wait_until_serving() is None
    wait_for_health(first, healthy=True, failures_tolerated=1)
    assert agreed(first) == NEWEST_VERSION
