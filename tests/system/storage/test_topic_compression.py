"""A topic's compression.type: batches of every writer are stored with the codec that it names."""

import struct
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from support import PATIENCE_SECONDS, Broker
from support.kafka import Connection, Record, batch
from support.mqtt_client import PUBACK, Client

pytestmark = pytest.mark.default

CODECS = {"uncompressed": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}
MESSAGE_TOO_LARGE = 10
TIMESTAMP = 1_700_000_000_000


def create(broker, configs, partitions=1):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    topics = [NewTopic(name, partitions, 1, config=config) for name, config in configs.items()]
    for created in admin.create_topics(topics).values():
        created.result(PATIENCE_SECONDS)


def stored_codec(broker, topic):
    """The codec in the attributes of the partition's first batch."""
    with Connection(broker.bootstrap) as connection:
        return struct.unpack_from(">h", connection.fetch(topic, 0, 0), 21)[0] & 7


def test_librdkafka_reads_back_what_the_broker_recompressed(tmp_path):
    configs = {name: {"compression.type": name} for name in CODECS}
    configs["lz4-hc"] = {"compression.type": "lz4", "compression.lz4.level": "17"}
    configs["zstd-22"] = {"compression.type": "zstd", "compression.zstd.level": "22"}
    sent = [(b"k%d" % n, b"value %d " % n * 50, TIMESTAMP - n, [("h", b"x")]) for n in range(300)]
    with Broker(tmp_path) as broker:
        create(broker, configs)
        settings = {"bootstrap.servers": broker.bootstrap}
        producer = Producer({**settings, "enable.idempotence": True, "compression.type": "gzip"})
        for topic in configs:
            for key, value, timestamp, headers in sent:
                producer.produce(topic, value, key, timestamp=timestamp, headers=headers)
        assert producer.flush(PATIENCE_SECONDS) == 0
        consumer = Consumer({**settings, "group.id": "reader", "check.crcs": True})
        consumer.assign([TopicPartition(topic, 0, 0) for topic in configs])
        read = consumer.consume(len(configs) * len(sent), PATIENCE_SECONDS)
        consumer.close()
        for topic, config in configs.items():
            assert stored_codec(broker, topic) == CODECS[config["compression.type"]]
            own = [one for one in read if one.topic() == topic]
            assert [(m.key(), m.value(), m.timestamp()[1], m.headers()) for m in own] == sent


def test_a_retry_is_recognised_after_recompression_and_a_crash(tmp_path):
    records = batch([Record(b"k", b"v" * 500, TIMESTAMP)] * 3, producer=(7, 0, 0))
    with Broker(tmp_path, {"compression.type": "zstd"}) as broker:
        create(broker, {"t": {}})
        for _ in range(2):
            with Connection(broker.bootstrap) as connection:
                assert connection.produce("t", 0, records) == 0
                assert len(connection.read("t")) == 3
            broker.kill()
            broker.start()
        assert stored_codec(broker, "t") == CODECS["zstd"]


def test_the_brokers_default_applies_to_mqtt_messages(tmp_path):
    with Broker(tmp_path, {"compression.type": "snappy"}) as broker:
        client = Client(broker.mqtt_port, "sensor")
        client.publish("plant/1", "21.5", 1, 1)
        client.expect(PUBACK, 1)
        client.disconnect()
        assert stored_codec(broker, "mqtt") == CODECS["snappy"]
        with Connection(broker.bootstrap) as connection:
            assert [one.value for one in connection.read("mqtt")] == [b"21.5"]


def test_batches_that_expand_a_thousandfold_stay_in_order_and_within_memory(tmp_path):
    def zeros(key, size):
        return batch([Record(key, bytes(size), TIMESTAMP)], CODECS["zstd"])

    partitions, keys = 50, [b"a", b"b", b"c"]
    with Broker(tmp_path) as broker, Connection(broker.bootstrap) as connection:
        create(broker, {"t": {"compression.type": "uncompressed"}}, partitions)
        assert connection.try_produce("t", 0, zeros(b"", 2_000_000)).error_code == MESSAGE_TOO_LARGE
        # 150 MB in three requests of a few kilobytes.
        for key in keys:
            records = zeros(key, 1_000_000)
            data = [{"index": index, "records": records} for index in range(partitions)]
            topics = [{"name": "t", "partition_data": data}]
            connection.send("Produce", 9, acks=-1, timeout_ms=100_000, topic_data=topics)
        for offset in range(len(keys)):
            results = connection.receive("Produce", 9)[0].responses[0].partition_responses
            assert {(one.error_code, one.base_offset) for one in results} == {(0, offset)}
        assert [one.key for one in connection.read("t", partitions - 1)] == keys
        status = Path(f"/proc/{broker.process.pid}/status").read_text()
        assert int(status.split("VmHWM:")[1].split()[0]) * 1024 < 130e6
