"""Each node stays within --memory 130M, also when it leads everything and a peer is gone."""

import itertools
import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from support import wait_until

LIMIT_BYTES = 130_000_000
PARTITIONS = 1000
RECORDS, VALUE = 30_000, bytes(10_000)


def load(cluster):
    """300 MB through all partitions, written without a pause and read back."""
    settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
    errors = []
    producer = Producer(settings | {"enable.idempotence": True, "message.timeout.ms": 600_000})
    consumer = Consumer(settings | {"group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition("wide", index, 0) for index in range(PARTITIONS)])
    for partition in itertools.islice(itertools.cycle(range(PARTITIONS)), RECORDS):
        producer.produce("wide", VALUE, None, partition, on_delivery=lambda e, _: errors.append(e))
    consumed = 0

    def has_all():
        nonlocal consumed
        while messages := consumer.consume(1000, 0.2):
            consumed += sum(message.error() is None for message in messages)
        return consumed >= RECORDS

    wait_until(has_all, "all records", seconds=600)
    consumer.close()
    assert producer.flush(120) == 0 and errors == [None] * RECORDS


def is_replicated(leader):
    time.sleep(1)
    return leader.metrics().total("sluice_partitions_under_replicated") == 0


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_the_survivor_that_leads_everything_stays_within_its_memory(make_cluster, fault):
    cluster = make_cluster()
    survivor, follower, absent = cluster.nodes
    ids = [node.node_id for node in cluster.nodes]
    cluster.create_topic("wide", PARTITIONS, replicas=ids)

    def leads_everything():
        cluster.ask("ElectLeaders", 2, election_type=0, topic_partitions=None)
        return {one.leader for one in cluster.partitions("wide")} == {survivor.node_id}

    wait_until(leads_everything, "one node to lead all partitions")
    getattr(absent, fault)()
    load(cluster)
    # The survivor then sends the whole backlog.
    cluster.heal()
    wait_until(lambda: is_replicated(survivor), "the node to catch up", seconds=600)
    peaks = {node: node.peak_resident_bytes() for node in (survivor, follower, absent)}
    print(f"peak resident bytes: {peaks}")
    assert max(peaks.values()) <= LIMIT_BYTES, peaks
