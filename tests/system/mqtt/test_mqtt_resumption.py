"""A session that resumes gets every message that is published after its CONNACK."""

import contextlib

import pytest

from support import Broker
from support.cluster import Cluster
from support.cluster_mqtt import connect
from support.live import store

SETTINGS = {"shards": 2, "memory": "400M", "num.partitions": 4}


@pytest.mark.parametrize(
    ("node_count", "is_live", "topic_filter"),
    [
        pytest.param(1, True, "lamp/#", marks=pytest.mark.default),
        (1, False, "lamp/#"),
        (1, True, "$share/lamps/lamp/#"),
        (3, True, "lamp/#"),
    ],
)
def test_qos_0_directly_after_the_connack_arrives(tmp_path, node_count, is_live, topic_filter):
    settings = SETTINGS | {"mqtt.live.delivery": is_live}
    with contextlib.ExitStack() as stack:
        if node_count == 1:
            node = stack.enter_context(Broker(tmp_path, settings))
        else:
            node = stack.enter_context(Cluster(tmp_path, node_count, settings)).nodes[0]
        switches = [connect(node), connect(node)]
        store(switches[0], "first", "creates the topic")
        lamp = connect(node, "lamp", clean=False)
        lamp.subscribe(1, (topic_filter, 1))
        for number in range(60):
            switch, topic = switches[number % 2], f"lamp/{number}"
            lamp.disconnect()
            lamp = connect(node, "lamp", clean=False)
            switch.publish(topic, "first")
            store(switch, "other", "committed")
            switch.publish(topic, "second")
            assert lamp.message()[:2] == (topic, b"first")
            assert lamp.message()[:2] == (topic, b"second")
