"""Settings that must not reach further than their names say."""

import os
import time

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import (AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource,
                                   NewTopic)

from support.mqtt_client import PUBACK, Client
from support.bridges import until
from wire import Wire, batch
from support.producers import deliver

GROUPS = [f"group-{number}" for number in range(8)]


def client(broker):
    """What all clients are told; they may be left when the broker ends."""
    return {"bootstrap.servers": broker.bootstrap, "log_level": 0}


def create(broker, topic):
    admin = AdminClient(client(broker))
    admin.create_topics([topic])[topic.topic].result(10)


def consumer(broker, group):
    return Consumer(client(broker) | {"group.id": group})


def commit(broker, offset):
    for group in GROUPS:
        with_group = consumer(broker, group)
        with_group.commit(offsets=[TopicPartition("t", 0, offset)], asynchronous=False)
        with_group.close()


def committed(broker):
    """The offsets of all groups."""
    found = set()
    for group in GROUPS:
        with_group = consumer(broker, group)
        (place,) = with_group.committed([TopicPartition("t", 0)], timeout=10)
        found.add(place.offset)
        with_group.close()
    return found


def test_groups_stay_where_they_are_when_offsets_topic_num_partitions_changes(start_broker):
    """Goal: the topic says how many partitions it has. Method: fewer, more, and another shard."""
    broker = start_broker(flags=("--offsets-topic-num-partitions", "4", "--shards", "1"))
    create(broker, NewTopic("t", num_partitions=1))
    commit(broker, 1)
    for offset, (partitions, shards) in enumerate([("50", "1"), ("3", "2"), ("9", "2")], start=1):
        broker.stop()
        broker.flags = ["--offsets-topic-num-partitions", partitions, "--shards", shards]
        broker.start()
        assert committed(broker) == {offset}
        commit(broker, offset + 1)


def test_a_small_message_max_bytes_binds_clients_and_not_the_broker_itself(start_broker):
    """Goal: topics are created and offsets committed, whose records are larger than the limit."""
    broker = start_broker(flags=("--message-max-bytes", "80"))
    create(broker, NewTopic("t", num_partitions=100))
    commit(broker, 1)
    assert committed(broker) == {1}
    producer = Producer(client(broker))
    faults = []
    producer.produce("t", bytes(80), on_delivery=lambda fault, _: faults.append(fault.code()))
    producer.flush(10)
    assert faults == [KafkaError.MSG_SIZE_TOO_LARGE]


@pytest.mark.parametrize("config", [
    {"segment.ms": "60000"},
    {"cleanup.policy": "compact", "max.compaction.lag.ms": "60000"},
])
def test_a_segment_is_as_old_as_its_records_whoever_started_since(start_broker, config):
    """Goal: a broker that starts often closes segments, so that retention and compaction go on.
    Method: the first record is an hour older than the others, and no run lasts a minute."""
    broker = start_broker(flags=("--log-retention-check-interval-ms", "200"))
    create(broker, NewTopic("t", num_partitions=1, config=config))
    now_ms = int(time.time() * 1000)
    deliver(broker, "t", [b"value"], key=b"key", timestamp=now_ms - 3_600_000)
    for _ in range(5):
        broker.stop()
        # A stop writes the segment that follows the closed one.
        if len(list(broker.data_dir.glob("logs/t-0*/*.log"))) > 1:
            return
        broker.start()
        for _ in range(5):
            deliver(broker, "t", [b"value"], key=b"key", timestamp=now_ms)
            time.sleep(0.3)
    pytest.fail("the segment is not closed")


def test_clients_hear_the_settings_that_are_in_force(start_broker):
    flags = ("--node-id", "7", "--socket-request-max-bytes", "6M")
    broker = start_broker(flags=(*flags, "--connections-max-idle-ms", "77000"))
    admin = AdminClient(client(broker))
    resource = ConfigResource(ConfigResource.Type.BROKER, "7")
    told = admin.describe_configs([resource])[resource].result(10)
    expected = {
        "node.id": "7",
        "broker.id": "7",
        "listeners": f"PLAINTEXT://{broker.bootstrap}",
        "advertised.listeners": f"PLAINTEXT://{broker.bootstrap}",
        "log.dirs": str(broker.data_dir),
        "socket.request.max.bytes": "6000000",
        "connections.max.idle.ms": "77000",
    }
    assert {name: told[name].value for name in expected} == expected


@pytest.mark.default
def test_a_relaxed_flush_of_the_broker_does_not_reach_its_own_topics(start_broker):
    broker = start_broker(flags=("--shards", "1"))
    admin = AdminClient(client(broker))
    relaxed = ConfigEntry("log.flush.interval.messages", "1000",
                          incremental_operation=AlterConfigOpType.SET)
    (node_id,) = admin.list_topics(timeout=10).brokers
    resource = ConfigResource(ConfigResource.Type.BROKER, str(node_id), incremental_configs=[relaxed])
    admin.incremental_alter_configs([resource])[resource].result(10)
    for number in range(3):
        device = Client(broker.mqtt_port, f"device-{number}", clean=False)
        assert device.subscribe(1, ("commands", 1)) == [1]
        device.publish("state", str(number), qos=1, packet_id=2, retain=True)
        device.expect(PUBACK, 2)
        broker.kill()
        broker.start()
        device = Client(broker.mqtt_port, f"device-{number}", clean=False)
        assert device.session_present
        device.subscribe(1, ("state", 0))
        assert int(device.message()[1]) == number


def start_offset(broker):
    with Wire(broker.bootstrap) as wire:
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": -2}]}]
        return wire.ask("ListOffsets", 1, replica_id=-1, topics=topics).topics[0].partitions[0].offset


def test_records_without_timestamps_are_as_old_as_their_files(start_broker):
    broker = start_broker(flags=("--log-retention-check-interval-ms", "200"))
    create(broker, NewTopic("t", num_partitions=1, config={"segment.bytes": "65536"}))
    parts = [{"index": 0, "records": batch(bytes(40_000), timestamp=-1)}]
    with Wire(broker.bootstrap) as wire:
        for _ in range(3):
            wire.ask("Produce", 8, transactional_id=None, acks=-1, timeout_ms=30_000,
                     topic_data=[{"name": "t", "partition_data": parts}])
    broker.stop()
    broker.start()
    files = sorted(broker.data_dir.glob("logs/t-0*/*.log"))
    assert len(files) == 3
    for offset, file in enumerate(files):
        assert start_offset(broker) == offset
        os.utime(file, (time.time() - 8 * 86_400,) * 2)
        until(lambda: start_offset(broker) > offset)


@pytest.mark.parametrize("config, told", [
    ({"retention.ms": "60000"}, "retention partition"),
    ({"cleanup.policy": "compact", "max.compaction.lag.ms": "600000"}, "compacted partition"),
])
def test_a_short_run_does_what_is_overdue(start_broker, config, told):
    broker = start_broker()
    create(broker, NewTopic("t", num_partitions=1, config=config))
    for _ in range(2):
        deliver(broker, "t", [b"value"], key=b"key", timestamp=int(time.time() * 1000) - 3_600_000)
    broker.stop()
    broker.start()
    until(lambda: told in broker.log(), seconds=120)
