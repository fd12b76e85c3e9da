"""A broker's segments and offsets."""

import time

from confluent_kafka import Consumer, TopicPartition

from wire import Wire

TOPIC = "meter"


def fetch(broker, offset, topic=TOPIC):
    parts = [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]
    with Wire(broker.bootstrap) as wire:
        answer = wire.ask(
            "Fetch",
            7,
            replica_id=-1,
            max_bytes=1 << 20,
            session_epoch=-1,
            topics=[{"topic": topic, "partitions": parts}],
        )
    return answer.responses[0].partitions[0]


def offsets(broker, topic):
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "none"})
    try:
        return consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=20)
    finally:
        consumer.close()


def segments(broker, topic):
    return sorted((broker.data_dir / "logs").glob(f"{topic}-0~*/*.log"))


def eventually(look, seconds, what):
    deadline = time.monotonic() + seconds
    while not (found := look()):
        assert time.monotonic() < deadline, f"{what}: not within {seconds} s"
        time.sleep(0.2)
    return found
