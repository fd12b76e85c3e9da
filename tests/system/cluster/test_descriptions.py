"""What Kafka's tools learn about listeners, replicas and brokers that are down."""

import time

import pytest

from support import Broker, wait_until
from support.kafka import LATEST, Connection, Record, batch, checked
from support.secure import Site
from support.two_gateways import wait_for_health

BROKER_RESOURCE, DEBUGGING_REPLICA = 4, -2
NOT_LEADER, REQUEST_TIMED_OUT = 6, 7


def broker_configs(broker):
    resource = {"resource_type": BROKER_RESOURCE, "resource_name": "1", "configuration_keys": None}
    with Connection(broker.bootstrap) as kafka:
        result = checked(kafka.ask("DescribeConfigs", 2, resources=[resource]).results[0])
    return {config.name: config.value for config in result.configs}


@pytest.mark.default
def test_broker_configs_name_the_kafka_listeners_and_the_authorizer(tmp_path):
    with Broker(tmp_path / "open") as broker:
        configs = broker_configs(broker)
    assert (configs["authorizer.class.name"], configs["sasl.enabled.mechanisms"]) == ("", "")
    with Site(tmp_path / "secured") as site:
        configs = broker_configs(site)
    tables = [f"{name.upper()}://{site.address(name)}" for name in ("scram", "sasl", "mtls")]
    listeners = ",".join([f"PLAINTEXT://{site.bootstrap}", *tables])
    assert (configs["listeners"], configs["advertised.listeners"]) == (listeners, listeners)
    protocols = "PLAINTEXT:PLAINTEXT,SCRAM:SASL_PLAINTEXT,SASL:SASL_SSL,MTLS:SSL"
    assert configs["listener.security.protocol.map"] == protocols
    assert configs["sasl.enabled.mechanisms"] == "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"
    assert configs["authorizer.class.name"]


@pytest.mark.default
def test_followers_describe_producers_and_offsets_and_a_dead_broker_is_fenced(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("t", replicas=[1, 2])
    cluster.produce(
        "t", 0, batch([Record(None, b"v", int(time.time() * 1000))], producer=(7, 0, 0))
    )
    leader = cluster.leader("t")
    follower, outsider = cluster.others(leader)

    def producers(node):
        topics = [{"name": "t", "partition_indexes": [0]}]
        result = cluster.ask("DescribeProducers", 0, node, topics=topics).topics[0].partitions[0]
        return result.error_code, [one.producer_id for one in result.active_producers]

    def end_offset(node, replica_id):
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": LATEST}]}]
        response = cluster.ask("ListOffsets", 2, node, replica_id=replica_id, topics=topics)
        result = response.topics[0].partitions[0]
        return result.error_code, result.offset

    assert producers(leader) == producers(follower) == (0, [7])
    assert producers(outsider) == (NOT_LEADER, [])
    assert end_offset(follower, -1)[0] == NOT_LEADER
    wait_until(lambda: end_offset(follower, DEBUGGING_REPLICA) == (0, 1), "the follower's offset")

    def fenced(include):
        fields = {"include_fenced_brokers": include, "endpoint_type": 1}
        response = cluster.ask("DescribeCluster", 2, leader, **fields)
        return {one.broker_id: one.is_fenced for one in response.brokers}

    outsider.kill()
    wait_until(lambda: fenced(False) == {1: False, 2: False}, "node 3 to be down")
    assert fenced(True) == {1: False, 2: False, 3: True}


def test_listing_reassignments_without_a_quorum_ends_at_the_clients_timeout(make_cluster):
    cluster = make_cluster()
    # The founder is a quorum by itself until the others have their votes.
    wait_for_health(cluster.nodes[0], failures_tolerated=1)
    for node in cluster.nodes[1:]:
        node.kill()
    with Connection(cluster.nodes[0].bootstrap) as kafka:
        response = kafka.ask("ListPartitionReassignments", 0, timeout_ms=50, topics=None)
    assert response.error_code == REQUEST_TIMED_OUT
