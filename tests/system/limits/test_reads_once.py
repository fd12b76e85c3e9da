"""Readers do not read the same bytes again and again. `./tests/bench reads` has the full sizes."""

import pytest
from kafka.record.memory_records import MemoryRecords

from support import Broker, desired_state, wait_until
from support.http_ingest import Http, listen
from support.kafka import LATEST, Connection, batch
from support.mqtt_client import Client
from support.producers import produce, publish, records_of

pytestmark = pytest.mark.default


def read_bytes(broker):
    return broker.metrics().total("sluice_disk_read_bytes_total")


def restart(broker):
    """Returns the bytes that the start has read."""
    broker.stop()
    broker.start()
    return read_bytes(broker)


def test_a_full_fetch_reads_no_further_backlog_but_takes_new_records(tmp_path):
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", "t", "--partitions", 41)
        for partition in range(40):
            produce(broker, "t", [bytes(70_000)], partition)
        before = restart(broker)
        produce(broker, "t", ["new"], 40)
        wanted = [
            {"partition": index, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
            for index in range(41)
        ]
        with Connection(broker.bootstrap) as connection:
            response = connection.ask(
                "Fetch",
                11,
                replica_id=-1,
                max_wait_ms=30_000,
                min_bytes=1,
                max_bytes=200_000,
                topics=[{"topic": "t", "partitions": wanted}],
                forgotten_topics_data=[],
            )
        partitions = response.responses[0].partitions
        assert {(found.error_code, found.high_watermark) for found in partitions} == {(0, 1)}
        served = [found.partition_index for found in partitions if found.records]
        assert served in ([0, 1, 40], [0, 40]), "a slow machine stops after the first partition"
        assert read_bytes(broker) - before < 400_000


def test_http_pages_read_a_large_batch_once(tmp_path):
    broker = Broker(tmp_path)
    client = Http(listen(broker))
    values = [f"{number:x>1000}" for number in range(2000)]
    with broker:
        broker.cli("topic", "create", "t")
        produce(broker, "t", values[:1000])
        produce(broker, "t", values[1000:])
        before, found = restart(broker), []
        while len(found) < len(values):
            found += client.get(f"/topics/t/partitions/0/records?offset={len(found)}").json
        assert [record["value"] for record in found] == values
        assert read_bytes(broker) - before < 2 * 2_000_000


@pytest.mark.parametrize("shards", [1, 2])
def test_large_retained_messages_are_read_in_one_pass_and_follow_updates(tmp_path, seeded, shards):
    table = desired_state.shuffled_table(3000, 1100, seeded)

    def received():
        client = Client(broker.mqtt_port)
        client.subscribe(1, ("#", 0))
        messages = [client.message()[:2] for _ in table]
        client.disconnect()
        return messages

    with Broker(tmp_path, {"shards": shards}) as broker:
        publish(broker.mqtt_port, table.items(), retain=True)
        restart(broker)
        # Its subscription waits until the index is loaded.
        Client(broker.mqtt_port).subscribe(1, ("absent", 0))
        before = read_bytes(broker)
        assert received() == sorted(table.items())
        assert read_bytes(broker) - before < 3 * 3000 * 1100
        assert broker.metrics().total("sluice_memory_pool_used_bytes", kind="desired") > 0
        changed = {topic: b"new" * 400 for topic in list(table)[::100]}
        cleared = {topic: b"" for topic in list(table)[1::100]}
        publish(broker.mqtt_port, (changed | cleared).items(), retain=True)
        table = {topic: value for topic, value in (table | changed | cleared).items() if value}
        assert received() == sorted(table.items())


def test_a_downlink_stores_desired_state_in_small_batches_around_a_refused_record(tmp_path):
    topic = desired_state.TOPIC
    records = [
        record._replace(key=b"%d" % number)
        for number, record in enumerate(records_of([bytes(100)] * 3000))
    ]
    keys = [record.key for record in records]
    # A compacted topic refuses it.
    records.insert(1500, records[0]._replace(key=None))
    with Broker(tmp_path / "centre") as centre, Connection(centre.bootstrap) as connection:
        centre.cli("topic", "create", topic)
        connection.produce(topic, 0, batch(records))
        with Broker(tmp_path / "gateway", desired_state.SETTINGS) as gateway:
            gateway.cli("topic", "create", topic, *desired_state.COMPACT)
            gateway.tables = desired_state.downlink(centre)
            restart(gateway)
            with Connection(gateway.bootstrap) as local:
                wait_until(lambda: local.offset(topic, 0, LATEST) >= len(keys), "the copy")
                assert [record.key for record in local.read(topic)] == keys
                batches = MemoryRecords(local.fetch(topic, 0, 0))
            assert max(found.size_in_bytes for found in iter(batches.next_batch, None)) < 9000


def test_a_batch_above_its_partitions_limit_starves_no_later_partition(tmp_path):
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", "t", "--partitions", 3)
        for partition, size in enumerate([100, 70_000, 100]):
            produce(broker, "t", [bytes(size)], partition)
        restart(broker)
        wanted = [
            {"partition": index, "fetch_offset": 0, "partition_max_bytes": 10_000}
            for index in range(3)
        ]
        topics = [{"topic": "t", "partitions": wanted}]
        request = {"replica_id": -1, "max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 20}

        def served():
            with Connection(broker.bootstrap) as connection:
                response = connection.ask(
                    "Fetch", 11, topics=topics, forgotten_topics_data=[], **request
                )
            return [bool(found.records) for found in response.responses[0].partitions]

        # A slow machine may stop after the first partition.
        wait_until(lambda: served() == [True, False, True], "the last partition")
