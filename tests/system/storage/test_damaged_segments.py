"""A single node steps over damage in a segment: clients continue, and the loss is reported."""

import json
import re

import pytest
from confluent_kafka import Consumer, TopicPartition
from kafka import KafkaConsumer
from kafka import TopicPartition as KafkaPartition

from support import Broker, wait_until
from support.kafka import Connection, Record, batch


def value(number):
    return b"reading %03d;" % number


def store_and_damage(broker, damaged):
    broker.cli("topic", "create", "t")
    with Connection(broker.bootstrap) as connection:
        for number in range(30):
            connection.produce("t", 0, batch([Record(None, value(number), -1)]))
    broker.stop()
    (segment,) = broker.data_dir.glob("logs/t-0*/*.log")
    content = bytearray(segment.read_bytes())
    for number in damaged:
        content[content.index(value(number))] ^= 4
    segment.write_bytes(content)


def damage_check(broker):
    checks = json.loads(broker.cli("status", "--output", "json", check=False).stdout)["checks"]
    return next((one for one in checks if one["name"] == "damage"), None)


def read_with_librdkafka(broker):
    settings = {"group.id": "g", "enable.partition.eof": True, "check.crcs": True}
    consumer = Consumer(settings | {"bootstrap.servers": broker.bootstrap})
    consumer.assign([TopicPartition("t", 0, 0)])
    values = []
    while not (message := consumer.poll(60)).error():
        values.append(message.value())
    consumer.close()
    assert message.error().name() == "_PARTITION_EOF"
    return values


def read_with_kafka_python(broker):
    # One batch in each response, so that some hold only a placeholder.
    consumer = KafkaConsumer(bootstrap_servers=broker.bootstrap, max_partition_fetch_bytes=1)
    partition, values = KafkaPartition("t", 0), []
    consumer.assign([partition])
    consumer.seek(partition, 0)

    def is_at_end():
        values.extend(one.value for one in consumer.poll(200).get(partition, []))
        return consumer.position(partition) == 30

    wait_until(is_at_end, "the end of the log")
    consumer.close()
    return values


@pytest.mark.parametrize(
    "read", [pytest.param(read_with_librdkafka, marks=pytest.mark.default), read_with_kafka_python]
)
def test_a_consumer_gets_all_other_records_and_status_names_the_lost(tmp_path, read):
    damaged = [0, 11, 12, 29]
    with Broker(tmp_path, {"shards": 2}) as broker:
        store_and_damage(broker, damaged)
        broker.start()
        assert read(broker) == [value(number) for number in range(30) if number not in damaged]
        broker.kill()
        broker.settings["shards"] = 1
        broker.start()
        check = damage_check(broker)
        assert check["status"] == "warning"
        assert re.search(r"up to 4 records .* t/0 at offset 0,11-12,29$", check["detail"])
        assert len(list(broker.data_dir.glob("damaged/*"))) == 3
        with Connection(broker.bootstrap) as connection:
            assert connection.produce("t", 0, batch([Record(None, b"new", -1)])) == 30


def test_the_scrub_reports_damage_that_nobody_reads(tmp_path):
    with Broker(tmp_path) as broker:
        store_and_damage(broker, [7])
        broker.settings["storage.scrub.interval.ms"] = 1000
        broker.start()
        wait_until(lambda: "scrub complete" in broker.log(), "a pass of the scrub")
        assert "no corruption found" not in broker.log()
        assert damage_check(broker)["detail"].endswith("t/0 at offset 7")
        assert broker.metrics().total("sluice_partitions_stopped") == 0
