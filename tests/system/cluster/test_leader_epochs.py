"""A partition without a leader keeps its leader epoch: at -1, librdkafka forgets its own."""

import pytest

from support import wait_until

NO_LEADER = -1
UNKNOWN_EPOCH = 0


def epoch_without_leader(cluster, node, topic):
    """Waits until the node knows no leader. Both APIs that describe a partition must agree."""
    wait_until(lambda: cluster.partitions(topic, node)[0].leader == NO_LEADER, "no leader")
    [partition] = cluster.partitions(topic, node)
    fields = {"topics": [{"name": topic}], "response_partition_limit": 1, "cursor": None}
    described = cluster.ask("DescribeTopicPartitions", 0, node, **fields)
    assert described.topics[0].partitions[0].leader_epoch == partition.epoch
    return partition.epoch


def controller_epoch(cluster, node):
    topics = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
    response = cluster.ask("DescribeQuorum", 2, node, topics=topics)
    return response.topics[0].partitions[0].leader_epoch


@pytest.mark.default
def test_the_epoch_outlasts_the_leader_and_a_restart(make_cluster):
    cluster = make_cluster()
    survivor, *others = cluster.nodes
    # With two replicas, no leader serves before the survivor has an entry of its term.
    cluster.create_topic("here", replicas=[others[0].node_id, survivor.node_id])
    cluster.create_topic("elsewhere", replicas=[node.node_id for node in others])
    others[0].kill()
    cluster.start(others[0])
    before = {}
    for topic in ("here", "elsewhere"):
        cluster.wait_until_in_sync(topic)
        before[topic] = cluster.partitions(topic, survivor)[0].epoch
    controller_before = controller_epoch(cluster, survivor)
    for node in others:
        node.kill()
    for topic, epoch in before.items():
        assert epoch_without_leader(cluster, survivor, topic) >= epoch > UNKNOWN_EPOCH
    assert controller_epoch(cluster, survivor) >= controller_before

    survivor.kill()
    survivor.spawn()
    assert survivor.wait_until_serving() is None
    for topic, epoch in before.items():
        assert epoch_without_leader(cluster, survivor, topic) >= epoch
    assert controller_epoch(cluster, survivor) > UNKNOWN_EPOCH

    cluster.start(*others)
    for topic, epoch in before.items():
        cluster.wait_until_in_sync(topic)
        assert cluster.partitions(topic, survivor)[0].epoch > epoch
