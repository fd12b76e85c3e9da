"""Transforms on three nodes: they move with the leaders, and each output stands once."""

import itertools
import os

import pytest
from confluent_kafka import Producer

from support import PATIENCE_SECONDS, wait_until
from support.transforms import deploy, is_stored, listed, texts

PARTITIONS = 3


@pytest.mark.default
def test_outputs_stand_once_and_in_order_over_failovers(make_cluster, seeded):
    cluster = make_cluster()
    cluster.create_topic("raw", PARTITIONS)
    cluster.create_topic("merged")
    deploy(cluster, "redact", "redact", "-i raw --on ingest")
    deploy(cluster, "copy", "probe", "-i raw -o split,merged --var SUFFIX=!")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    expected, numbers = [[] for _ in range(PARTITIONS)], itertools.count()

    def send(count):
        for partition in seeded.choices(range(PARTITIONS), k=count):
            value = f'{{"partition":{partition},"n":{next(numbers)},"ssn":"secret-value"}}'
            producer.produce("raw", value, partition=partition)
            expected[partition].append(value.replace('"secret-value"', "null") + "!")
        assert producer.flush(PATIENCE_SECONDS) == 0

    roles = ["raw", "merged", "__sluice_transforms"]
    rounds = 12 if os.environ.get("TEST_SUITE") == "long" else 2
    for topic in itertools.islice(itertools.cycle(roles), rounds):
        victim = cluster.leader(topic)
        send(200)
        victim.kill()
        send(100)
        cluster.start(victim)
        cluster.wait_until_in_sync("raw")
    send(30)
    total = sum(map(len, expected))
    wait_until(lambda: cluster.end_offset("merged") >= total, "all outputs")
    wait_until(lambda: listed(cluster)["copy"]["lag_records"] == 0, "the transform")
    merged = texts(cluster.read("merged"))
    for partition, values in enumerate(expected):
        wait_until(lambda p=partition, v=values: cluster.end_offset("split", p) >= len(v), "split")
        assert texts(cluster.read("split", partition)) == values
        assert [one for one in merged if f'"partition":{partition}' in one] == values
    assert not any(is_stored(node, "secret-value") for node in cluster.nodes)
