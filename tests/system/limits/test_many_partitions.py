"""10,000 partitions on one node: the memory limit holds while they are made, written, read and recovered.

The figure is the high-water mark of the resident memory that the kernel keeps (VmHWM); it does not depend
on how fast the machine is.
"""

import pathlib
import shutil

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from wire import Wire, batch

TOPICS = 100
PARTITIONS = 100
MEMORY_BYTES = 130_000_000
# About the whole file of a release, of which it maps less than half.
RELEASE_FILE_BYTES = 36_000_000
# The budget of MQTT, which has no client here.
RESERVED_FOR_OTHERS_BYTES = 17_000_000
# The batches are dated 2023: retention would delete them 30 s after the restart.
FLAGS = ("--memory", "130M", "--shards", "1", "--log-retention-ms", "-1")


def high_water_bytes(broker):
    """The default suite's build maps about 60 MB of its code. That counts as a release's."""
    status = pathlib.Path(f"/proc/{broker.process.pid}/status").read_text()
    peak, code = (int(status.split(name)[1].split()[0]) * 1024 for name in ("VmHWM:", "RssFile:"))
    print(f"VmHWM {peak}, RssFile {code}")
    return peak - max(0, code - RELEASE_FILE_BYTES)


def names():
    return [f"many-{number:03}" for number in range(TOPICS)]


def create(broker):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    topics = [NewTopic(name, PARTITIONS, 1) for name in names()]
    for future in admin.create_topics(topics, request_timeout=30).values():
        future.result()
    return admin


def produce(broker, rounds):
    """An idempotent producer writes so many records to every partition, a request for each topic.

    librdkafka sends a request for each partition and looks through all of them before each: 10,000
    records keep it busy for half a minute.
    """
    with Wire(broker.bootstrap, seconds=120) as wire:
        made = wire.ask("InitProducerId", 4, transaction_timeout_ms=60_000, transactional_id=None,
                        producer_id=-1, producer_epoch=-1)
        for sequence in range(rounds):
            records = batch(b"x" * 200, producer=(made.producer_id, made.producer_epoch, sequence))
            partitions = [{"index": partition, "records": records} for partition in range(PARTITIONS)]
            for name in names():
                wire.send("Produce", 8, transactional_id=None, acks=-1, timeout_ms=60_000,
                          topic_data=[{"name": name, "partition_data": partitions}])
            for _ in names():
                (topic,) = wire.receive("Produce", 8)[0].responses
                assert {one.error_code for one in topic.partition_responses} == {0}


def consume(broker, expected):
    """Reads every partition from its start and counts the records of each."""
    consumer = Consumer({
        "bootstrap.servers": broker.bootstrap, "group.id": "many", "enable.auto.commit": False,
        "auto.offset.reset": "earliest",
    })
    consumer.assign([
        TopicPartition(name, partition, 0) for name in names() for partition in range(PARTITIONS)
    ])
    seen = {}
    for _ in range(600):
        for record in consumer.consume(10_000, 0.5):
            assert record.error() is None, record.error()
            place = (record.topic(), record.partition())
            assert record.offset() == seen.get(place, 0), place
            seen[place] = record.offset() + 1
        if sum(seen.values()) >= expected * TOPICS * PARTITIONS:
            break
    consumer.close()
    assert len(seen) == TOPICS * PARTITIONS and set(seen.values()) == {expected}


@pytest.mark.parametrize("ending", ["stop", pytest.param("kill", marks=pytest.mark.default)])
def test_ten_thousand_partitions_stay_inside_the_memory_limit(start_broker, ending):
    broker = start_broker(flags=FLAGS)
    admin = create(broker)
    # The memory does not hold two more of these: the second is refused, and says why.
    wanted = [NewTopic(name, 10_000, 1) for name in ("many-more", "too-many")]
    refused = admin.create_topics(wanted, validate_only=True)["too-many"]
    with pytest.raises(KafkaException) as error:
        refused.result()
    assert error.value.args[0].code() == KafkaError.INVALID_PARTITIONS
    assert "partitions" in error.value.args[0].str()
    produce(broker, 3)
    # A producer that writes to all of them is remembered in all of them.
    assert 'sluice_storage_producers_forgotten_total{shard="0"} 0' in broker.metrics().text
    consume(broker, 3)
    first = high_water_bytes(broker)
    if ending == "stop":
        broker.stop()
    else:
        broker.kill()
    broker.start()
    consume(broker, 3)
    produce(broker, 1)
    second = high_water_bytes(broker)
    print(f"high-water mark: {first} and, after the restart, {second} bytes")
    assert max(first, second) <= MEMORY_BYTES
    # Each of the 10,000 segments has reserved room on the disk.
    broker.kill()
    shutil.rmtree(broker.data_dir)


def test_tiny_batches_for_all_of_ten_thousand_topics_stay_inside_the_limit(start_broker):
    """More than the disk takes: append buffers are full, and every partition waits for room."""
    broker = start_broker(flags=FLAGS)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    for name in names():
        topics = [NewTopic(f"{name}-{number}", 1, 1) for number in range(PARTITIONS)]
        for future in admin.create_topics(topics, request_timeout=30).values():
            future.result()
    with Wire(broker.bootstrap, seconds=240) as wire:
        for producer_id in range(30):
            partitions = [{"index": 0, "records": batch(b"x", producer=(producer_id, 0, 0))}]
            topics = [{"name": f"{name}-{number}", "partition_data": partitions}
                      for name in names() for number in range(PARTITIONS)]
            answer = wire.ask("Produce", 8, transactional_id=None, acks=-1, timeout_ms=240_000,
                              topic_data=topics)
            assert {one.partition_responses[0].error_code for one in answer.responses} == {0}
    peak_bytes = high_water_bytes(broker)
    broker.kill()
    shutil.rmtree(broker.data_dir)
    print(f"high-water mark: {peak_bytes} bytes")
    assert peak_bytes <= MEMORY_BYTES - RESERVED_FOR_OTHERS_BYTES
