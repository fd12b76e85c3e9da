"""Idempotent producers that begin as soon as their topic is made.

Apache Kafka names the leader of a new partition before that takes records: it refuses the first batch and
takes the second. librdkafka concludes that the first one had arrived as well, reports it as delivered, and
its records are nowhere. Against it this test fails within its ten topics.
"""

from confluent_kafka import Consumer

from support.mirror import create_topic, offset_bounds
from support.workload import Workload

FLAGS = ("--shards", "2", "--storage-commit-interval-ms", "20")


def count_records(bootstrap, topic):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "-", "log_level": 0})
    try:
        return sum(end - first for first, end in offset_bounds(consumer, topic).values())
    finally:
        consumer.close()


def test_what_is_sent_as_soon_as_a_topic_is_made_is_there(start_broker):
    broker = start_broker(flags=FLAGS)
    for number in range(10):
        topic = f"new-{number}"
        workloads = [Workload(broker.bootstrap, topic, sizes=(120, 900)) for _ in range(3)]
        create_topic(broker, topic, {})
        for workload in workloads:
            workload.start()
        for workload in workloads:
            workload.wait_for_acknowledged(50)
            workload.finish()
        acknowledged = sum(len(workload.acknowledged) for workload in workloads)
        assert count_records(broker.bootstrap, topic) == acknowledged
        assert [workload.failed for workload in workloads] == [[], [], []]
