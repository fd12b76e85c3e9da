"""Large compressed batches: who can read them, and which thread makes them."""

import asyncio
import json
import subprocess
from pathlib import Path

import aiokafka
import kafka
import pytest

from support import Broker, sensors, wait_until
from support.backlog import store_readings
from support.kafka import LATEST, Connection
from support.mirror import Mirrored, create_topic, mirror_command, read_messages, status
from support.producers import produce
from support.readers import wait_for_readers
from support.secure import table

COUNT = 60_000
# The readings of 1 MB before compression, at most.
SMALL_BATCH_RECORDS = 7_000
LARGE_BATCHES = {"batch.size": 900_000, "linger.ms": 500}
REDACTION = """[[transform]]
name = "redact"
builtin = "redact"
input.topic = "readings"
on = "mirror"
mirror = "hq"
var.FIELDS = "state"
"""


def compute_share(broker):
    """The compute thread's part of the CPU time that it and the shard have used."""
    used = {"shard-0": 0, "shard-0-compute": 0}
    for thread in Path(f"/proc/{broker.process.pid}/task").iterdir():
        name = (thread / "comm").read_text().strip()
        if name in used:
            used[name] += int((thread / "schedstat").read_text().split()[0])
    return used["shard-0-compute"] / sum(used.values())


def numbers(values):
    return [json.loads(value)["sequence"] for value in values]


def stored_numbers(broker, topic=sensors.TOPIC):
    return numbers(message.value() for message in read_messages(broker.bootstrap, topic))


@pytest.mark.default
@pytest.mark.parametrize("tables", ["", REDACTION], ids=["old", "transformed"])
def test_a_backlog_is_sent_in_large_batches_that_the_shard_does_not_compress(tmp_path, tables):
    with Broker(tmp_path / "centre") as centre:
        gateway = Broker(tmp_path / "gateway")
        gateway.tables = sensors.mirror_table(centre) + tables
        with gateway:
            gateway.cli("mirror", "pause", "hq")
            store_readings(gateway.bootstrap, sensors.TOPIC, COUNT)
            gateway.cli("mirror", "resume", "hq")
            wait_until(lambda: sensors.mirrored(centre) == COUNT, "the backlog")
            assert compute_share(gateway) > 0.1
        assert max(sensors.batch_sizes(centre)) > SMALL_BATCH_RECORDS
        assert stored_numbers(centre) == list(range(COUNT))


@pytest.mark.parametrize("partitions", [pytest.param(3, marks=pytest.mark.default), 12])
def test_the_lanes_of_a_backlog_by_key_share_one_run_of_the_transform(tmp_path, partitions):
    count = 20_000 * partitions
    with Broker(tmp_path / "centre") as centre:
        create_topic(centre, sensors.TOPIC, {}, partitions)
        tables = sensors.mirror_table(centre) + 'partitions = "key"\n' + REDACTION
        with Broker(tmp_path / "gateway", tables=tables) as gateway:
            gateway.cli("mirror", "pause", "hq")
            store_readings(gateway.bootstrap, sensors.TOPIC, count)
            gateway.cli("mirror", "resume", "hq")
            wait_until(lambda: sensors.mirrored(centre) == count, "the backlog", seconds=120)
            assert gateway.metrics().total("sluice_transform_read_records_total") == count
        assert max(sensors.batch_sizes(centre)) * partitions > 2 * SMALL_BATCH_RECORDS
        assert sorted(stored_numbers(centre)) == list(range(count))


@pytest.mark.default
def test_batches_that_get_the_topics_codec_on_the_compute_thread_keep_their_order(tmp_path):
    with Broker(tmp_path) as broker:
        create_topic(broker, sensors.TOPIC, {"compression.type": "gzip"}, 1)
        # The last batch is small, and must not overtake the others.
        settings = LARGE_BATCHES | {"batch.num.messages": 5_000, "enable.idempotence": False}
        store_readings(broker.bootstrap, sensors.TOPIC, 20_010, settings)
        assert compute_share(broker) > 0.1
        assert stored_numbers(broker) == list(range(20_010))


def test_a_downlink_converts_large_batches_on_the_compute_thread(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        store_readings(
            centre.bootstrap, "down", COUNT, LARGE_BATCHES | {"compression.type": "gzip"}
        )
        gateway = Broker(tmp_path / "gateway")
        downlink = 'downlink.topics = ["down"]\ndownlink.start = "earliest"\n'
        gateway.tables = sensors.mirror_table(centre) + downlink
        with gateway, Connection(gateway.bootstrap) as connection:
            copied = "sluice_mirror_downlink_records_total"
            wait_until(lambda: copied in gateway.metrics().text, "the downlink")
            wait_until(lambda: gateway.metrics().total(copied) == COUNT, "the copies")
            assert connection.offset("down", 0, LATEST) == COUNT
            assert compute_share(gateway) > 0.3
            assert stored_numbers(gateway, "down") == list(range(COUNT))


def read_with_kafka_python(bootstrap, count):
    consumer = kafka.KafkaConsumer(
        "events", bootstrap_servers=bootstrap, auto_offset_reset="earliest"
    )
    try:
        return [next(consumer).value for _ in range(count)]
    finally:
        consumer.close()


async def read_with_aiokafka(bootstrap, count):
    async with aiokafka.AIOKafkaConsumer(
        "events", bootstrap_servers=bootstrap, auto_offset_reset="earliest"
    ) as consumer:
        return [(await consumer.getone()).value for _ in range(count)]


def acknowledged_bytes(site):
    return site.gateway.metrics().total("sluice_mirror_batch_bytes_total")


def drain(site, count, target_settings):
    site.start()
    create_topic(site.centre, "events", target_settings, 1)
    mirror_command(site.gateway, "pause", "hq")
    store_readings(site.gateway.bootstrap, "events", count)
    mirror_command(site.gateway, "resume", "hq")
    wait_until(lambda: status(site.gateway)["records"] == count, "the backlog")
    assert stored_numbers(site.centre, "events") == list(range(count))


@pytest.mark.parametrize("codec", ["gzip", "zstd", "lz4", "snappy"])
def test_apache_kafka_takes_large_batches_and_consumers_read_them_with_defaults(tmp_path, codec):
    count = 3 * COUNT
    site = Mirrored(tmp_path, "kafka", compression=codec, headers="text")
    try:
        drain(site, count, {})
        assert max(sensors.batch_sizes(site.centre, "events")) > 2 * SMALL_BATCH_RECORDS
        assert site.gateway.metrics().total("sluice_mirror_retries_total") == 0
        bootstrap = site.centre.bootstrap
        kcat = subprocess.check_output(["kcat", "-Ceq", "-b", bootstrap, "-t", "events"])
        assert numbers(kcat.splitlines()) == list(range(count))
        assert numbers(read_with_kafka_python(bootstrap, count)) == list(range(count))
        assert numbers(asyncio.run(read_with_aiokafka(bootstrap, count))) == list(range(count))
    finally:
        site.end()


@pytest.mark.parametrize("codec", ["gzip", "zstd"])
def test_a_target_that_recompresses_with_zstd_gets_no_large_batches(tmp_path, codec):
    """kafka-python up to 2.3.0 reads only 1 MiB of a batch that Apache Kafka has compressed."""
    site = Mirrored(tmp_path, "kafka", compression=codec)
    try:
        drain(site, 2 * COUNT, {"compression.type": "zstd"})
        is_large = max(sensors.batch_sizes(site.centre, "events")) > SMALL_BATCH_RECORDS
        assert is_large == (codec == "zstd")
    finally:
        site.end()


@pytest.mark.parametrize(
    "settings", [{"compression.type": "uncompressed"}, {"max.message.bytes": "200000"}]
)
def test_a_centre_that_refuses_large_batches_gets_few_of_them(tmp_path, settings):
    site = Mirrored(tmp_path, "sluice", relay=True)
    try:
        drain(site, 8 * COUNT, settings)
        assert site.relay.to_centre_bytes < 1.5 * acknowledged_bytes(site)
    finally:
        site.end()


def test_verify_downloads_each_large_batch_once(tmp_path):
    site = Mirrored(tmp_path, "sluice", relay=True)
    try:
        drain(site, 8 * COUNT, {})
        before = site.relay.from_centre_bytes
        mirror_command(site.gateway, "verify", "hq")
        assert site.relay.from_centre_bytes - before < 1.3 * acknowledged_bytes(site)
    finally:
        site.end()


def test_a_transform_of_a_small_centre_reads_large_batches(tmp_path):
    count = 4 * COUNT
    transform = REDACTION.replace('on = "mirror"\nmirror = "hq"', 'output.topics = ["clean"]')
    with Broker(tmp_path / "centre", {"shards": 2}, transform) as centre:
        with Broker(tmp_path / "gateway", tables=sensors.mirror_table(centre)) as gateway:
            gateway.cli("mirror", "pause", "hq")
            store_readings(gateway.bootstrap, sensors.TOPIC, count)
            gateway.cli("mirror", "resume", "hq")
            wait_until(lambda: sensors.mirrored(centre) == count, "the backlog")
        with Connection(centre.bootstrap) as connection:
            wait_until(lambda: connection.offset("clean", 0, LATEST) == count, "all outputs")


def test_no_batch_has_more_records_than_kafkajs_can_take(tmp_path):
    count = 130_000
    with Broker(tmp_path / "centre") as centre:
        mirror = {"name": "hq", "bootstrap": centre.bootstrap}
        with Broker(tmp_path / "gateway", {}, table("mirror", mirror)) as gateway:
            gateway.cli("mirror", "pause", "hq")
            gateway.cli("topic", "create", "barrier")
            for _ in range(count // 10_000):
                produce(gateway, "barrier", [b"0"] * 10_000)
            gateway.cli("mirror", "resume", "hq")
            wait_for_readers(gateway, "lag_records", mirror=0)
        counts = []
        with Connection(centre.bootstrap) as connection:
            while sum(counts) < count:
                first_batch = connection.fetch("barrier", 0, sum(counts))
                counts.append(int.from_bytes(first_batch[57:61]))
    assert (sum(counts), max(counts)) == (count, 50_000)
