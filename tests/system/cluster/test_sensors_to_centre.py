"""The whole job under faults: Kafka and MQTT sensors, three gateways, a mirror, a central cluster.

Each fault strikes the leader of a mirrored partition while the centre holds requests of that node
that it has not read. A librdkafka consumer at the centre is the judge.
"""

import collections
import contextlib
import ipaddress
import itertools
import sys
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from support import wait_until
from support.cluster import Cluster
from support.cluster_mirror import PARTITIONS, mirror_table
from support.cluster_mqtt import SETTINGS, Sensors
from support.history_workload import HistoryWorkload
from support.kafka_cluster import KafkaCluster
from support.network import CLIENTS
from support.origins import source_position

# MQTT sensors write to the first, Kafka producers to the second.
TOPICS = ("events", "orders")
SOURCES = list(itertools.product(TOPICS, range(PARTITIONS)))
# Of six faults, five are kills and network partitions.
FAULTS = {
    "kill": lambda site, node: node.kill(),
    # The deposed leader still reaches the centre.
    "isolate from peers": lambda site, node: site.isolate(node),
    "pause": lambda site, node: node.pause(),
    "kill again": lambda site, node: node.kill(),
    "isolate from all": lambda site, node: site.isolate(node, from_clients=True),
    "drop incoming": lambda site, node: site.drop(site.others(node), [node]),
}


def listening_on(kind, host):
    """A kind of cluster whose nodes have an address that the site's namespaces reach."""

    class Centre(kind):
        def make_node(self, directory, index, settings, _loopback):
            return super().make_node(directory, index, settings, host)

    return Centre


def has_unread_request(centre, sender):
    """Whether a socket of the centre holds bytes from this node, by the kernel's tables."""
    ports = {f"{node.kafka_port:04X}" for node in centre.nodes}
    address = f"{int.from_bytes(ipaddress.ip_address(sender.host).packed, sys.byteorder):08X}"
    # The JVM has IPv6 sockets, in which an IPv4 address is the last word.
    tables = [path for path in map(Path, ("/proc/net/tcp", "/proc/net/tcp6")) if path.exists()]
    for line in itertools.chain(*(path.read_text().splitlines()[1:] for path in tables)):
        _, local, remote, _, queues, *_ = line.split()
        is_of_sender = local[-4:] in ports and remote[:-5].endswith(address)
        if is_of_sender and int(queues.split(":")[1], 16) > 0:
            return True
    return False


def strike_between_send_and_acknowledgement(site, centre, source, fault):
    """Returns the node that was struck, or None if it sent nothing while the centre stood still."""
    victim = site.leader(*source)
    for node in centre.nodes:
        node.pause()
    try:
        wait_until(lambda: has_unread_request(centre, victim), "a request", seconds=1)
    except TimeoutError:
        return None
    else:
        fault(site, victim)
        return victim
    finally:
        for node in centre.nodes:
            node.resume()


def wait_until_mirrored(site, nodes):
    """Waits until these nodes have mirrored all that they have committed by now."""
    ids = {node.node_id for node in nodes}
    for topic in TOPICS:
        site.wait_for_partitions(topic, lambda one: one.leader in ids, "new leaders", nodes[0])
    ends = {}

    def has_reached():
        mirrors = nodes[0].admin_json("/mirrors")["mirrors"]
        lanes = [lane for mirror in mirrors for lane in mirror["lanes"] if lane["node"] in ids]
        lanes = {(lane["topic"], lane["partition"]): lane for lane in lanes}
        for source, lane in lanes.items():
            ends.setdefault(source, lane["high_watermark"])
        return all(one in lanes and lanes[one]["cursor"] >= ends[one] for one in SOURCES)

    wait_until(has_reached, "the mirror to catch up")


def consume(centre, topic):
    """Source offset and value of each record at the centre, by source partition."""
    ends = [centre.end_offset(topic, index) for index in range(len(centre.partitions(topic)))]
    arrived, positions = collections.defaultdict(list), [0 for _ in ends]

    def has_read_all():
        while messages := consumer.consume(1000, 0.1):
            for one in messages:
                assert one.error() is None
                partition, offset = source_position(dict(one.headers())["_o"])
                arrived[partition].append((offset, one.value()))
                positions[one.partition()] = one.offset() + 1
        return positions == ends

    settings = {"bootstrap.servers": centre.bootstrap, "group.id": "judge", "check.crcs": True}
    with contextlib.closing(Consumer(settings | {"enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition(topic, index, 0) for index in range(len(ends))])
        wait_until(has_read_all, f"the consumer to reach {ends}")
    return arrived


def assert_once_and_in_order(site, centre):
    ends = {source: site.end_offset(*source) for source in SOURCES}

    def complete_status():
        status = site.nodes[0].admin_json("/mirrors")["mirrors"][0]
        cursors = {(one["topic"], one["partition"]): one["cursor"] for one in status["lanes"]}
        return cursors == ends and status

    status = wait_until(complete_status, f"the mirror to reach {ends}")
    for topic in TOPICS:
        arrived = consume(centre, topic)
        for partition in range(PARTITIONS):
            stored = [(one.offset, one.value) for one in site.read(topic, partition)]
            assert [offset for offset, _ in arrived[partition]] == [offset for offset, _ in stored]
            assert arrived[partition] == stored
    print(f"{sum(ends.values())} records are at the centre once and in order")
    for counter in ("gaps", "missing_records", "dead_letters", "possible_duplicate_batches"):
        assert status[counter] == 0, counter


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("kind", "rounds"), [(Cluster, 2), (KafkaCluster, 20)])
def test_faults_between_send_and_acknowledgement(make_cluster, tmp_path, seeded, kind, rounds):
    site = make_cluster(settings=SETTINGS, start=False, namespaces=True)
    centre = make_cluster(kind=listening_on(kind, site.network.address(CLIENTS)))
    for node in site.nodes:
        node.tables = mirror_table(centre, topics=TOPICS)
    site.start()
    for topic in TOPICS:
        site.create_topic(topic, PARTITIONS)
    with (
        Sensors(site, timeout=3, interval=0.3) as sensors,
        HistoryWorkload(site, "orders", rate=20, sizes=(40, 900)) as workload,
    ):
        for number, (name, fault) in enumerate(list(FAULTS.items()) * rounds):
            wait_until_mirrored(site, site.nodes)

            def strike(fault=fault):
                source = ("orders", seeded.randrange(PARTITIONS))
                return strike_between_send_and_acknowledgement(site, centre, source, fault)

            victim = wait_until(strike, "a batch in flight")
            print(f"fault {number + 1}: {name}, {victim}", flush=True)
            # The others go on before the victim returns with its old batches.
            workload.wait_for_progress(3)
            sensors.wait_for_progress()
            wait_until_mirrored(site, site.others(victim))
            site.heal()
        workload.judge(tmp_path)
    sensors.assert_stored()
    assert_once_and_in_order(site, centre)
