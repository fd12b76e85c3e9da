"""A leader that hung and was replaced answers nothing from its memory when it wakes up."""

import contextlib

import pytest

from support import wait_until
from support.kafka import LATEST, Connection, Record, batch
from support.mqtt_client import PUBACK, Client, Closed

GROUP = "readers"
OFFSET_OUT_OF_RANGE = 1


def commit(cluster, topic, offset):
    partitions = [{"partition_index": 0, "committed_offset": offset, "committed_metadata": ""}]
    fields = {
        "group_id": GROUP,
        "generation_id_or_member_epoch": -1,
        "member_id": "",
        "group_instance_id": None,
        "topics": [{"name": topic, "partitions": partitions}],
    }

    def attempt():
        node = cluster.coordinator(GROUP)
        response = cluster.ask("OffsetCommit", 8, node, **fields)
        return response and response.topics[0].partitions[0].error_code == 0 and node

    return wait_until(attempt, "a commit")


def offset_fetch(topic):
    topics = [{"name": topic, "partition_indexes": [0]}]
    return {"group_id": GROUP, "require_stable": False, "topics": topics}


def committed(cluster, topic):
    def attempt():
        response = cluster.ask("OffsetFetch", 7, cluster.coordinator(GROUP), **offset_fetch(topic))
        return response and response.error_code == 0 and response

    return wait_until(attempt, "the offset").topics[0].partitions[0].committed_offset


def ask_when_deposed(leader, replace, *requests):
    """The responses to requests that wait in a paused leader's sockets after `replace` has run."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(leader.bootstrap)) for _ in requests]
        for connection in connections:
            connection.ask("ApiVersions", 0)
        leader.pause()
        replace()
        for connection, (api, version, fields) in zip(connections, requests, strict=True):
            connection.send(api, version, **fields)
        leader.resume()
        pairs = zip(connections, requests, strict=True)
        return [connection.receive(api, version)[0] for connection, (api, version, _) in pairs]


@pytest.mark.default
def test_a_coordinator_gives_no_old_offset(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("events")
    old = commit(cluster, "events", 1)
    fetched, described = ask_when_deposed(
        old,
        lambda: commit(cluster, "events", 2),
        ("OffsetFetch", 7, offset_fetch("events")),
        ("DescribeGroups", 5, {"groups": [GROUP], "include_authorized_operations": False}),
    )
    assert fetched.error_code != 0
    assert described.groups[0].error_code != 0
    assert committed(cluster, "events") == 2


def test_a_leader_gives_no_old_end_and_resets_no_consumer(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("events")
    latest = [{"name": "events", "partitions": [{"partition_index": 0, "timestamp": LATEST}]}]
    wanted = {"partition": 0, "fetch_offset": 1, "partition_max_bytes": 1024}
    fetch = {"topics": [{"topic": "events", "partitions": [wanted]}], "forgotten_topics_data": []}
    listed, fetched = ask_when_deposed(
        cluster.leader("events"),
        lambda: cluster.produce("events", 0, batch([Record(None, b"new", 1)])),
        ("ListOffsets", 2, {"replica_id": -1, "topics": latest}),
        ("Fetch", 11, {"replica_id": -1, "max_wait_ms": 0, "max_bytes": 1024, **fetch}),
    )
    assert listed.topics[0].partitions[0].error_code != 0
    assert fetched.responses[0].partitions[0].error_code not in (0, OFFSET_OUT_OF_RANGE)


def test_a_home_gives_no_old_retained_message(make_cluster):
    cluster = make_cluster(namespaces=True)

    def connect(node):
        def attempt():
            with contextlib.suppress(Closed, OSError):
                client = Client(node.mqtt_port, host=node.host)
                return client.code == 0 and client

        return wait_until(attempt, f"{node} to accept a client")

    def retain(payload):
        cluster.leader("__mqtt_sessions")
        client = connect(cluster.live()[0])
        client.publish("state", payload, 1, 1, retain=True)
        client.expect(PUBACK, 1)

    connect(cluster.nodes[0])
    retain("old")
    old = cluster.leader("__mqtt_sessions")
    # So that it needs no other node to start a subscription.
    cluster.cli("cluster", "transfer", "mqtt", "--to", old.node_id)
    cluster.leader("mqtt", among=[old])
    subscriber = connect(old)
    old.pause()
    cluster.isolate(old)
    retain("new")
    subscriber.send(b"\x82\x0a\x00\x01\x00\x05state\x00")
    old.resume()
    assert not [packet for packet in subscriber.ends() if packet[2].endswith(b"old")]


@pytest.mark.parametrize("ending", ["resume", "kill"])
def test_offsets_do_not_outlive_a_topic_that_is_created_again(make_cluster, ending):
    cluster = make_cluster()
    cluster.create_topic("events")
    cluster.create_topic("other")
    commit(cluster, "other", 7)
    controller = cluster.node(cluster.metadata().controller_id)
    victim = cluster.others(controller)[0]
    cluster.wait_until_in_sync("__consumer_offsets")
    cluster.cli("cluster", "transfer", "__consumer_offsets", "--to", victim.node_id)
    wait_until(lambda: commit(cluster, "events", 50) is victim, "the transfer")
    victim.pause()
    topic = {"name": "events", "num_partitions": 1, "replication_factor": 2}
    with Connection(controller.bootstrap) as connection:
        deleted = connection.ask("DeleteTopics", 4, topic_names=["events"], timeout_ms=20_000)
        assert deleted.responses[0].error_code == 0
        fields = {"topics": [{**topic, "assignments": [], "configs": []}], "timeout_ms": 20_000}
        assert connection.ask("CreateTopics", 5, **fields).topics[0].error_code == 0
    getattr(victim, ending)()
    assert (committed(cluster, "events"), committed(cluster, "other")) == (-1, 7)
