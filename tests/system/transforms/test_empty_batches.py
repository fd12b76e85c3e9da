"""A filter on ingest leaves batches without records, and no consumer may notice them."""

import contextlib
import shlex
import subprocess
import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from kafka.record import MemoryRecords

from support import PATIENCE_SECONDS, wait_until
from support.consumers import consumer_commands
from support.kafka import Connection, batch
from support.producers import records_of
from support.transforms import deploy_builtin

KEPT, DROPPED = "99", "1"
LARGE = 1 << 20


@pytest.fixture
def filtered(broker):
    broker.cli("topic", "create", "levels", "--partitions=2")
    deploy_builtin(broker, "high", "filter", "-i levels --on ingest --var WHERE=>50")
    return broker


def store(kafka, values, first_sequence=0, partition=0):
    """Sends each value in a batch of an idempotent producer."""
    for sequence, value in enumerate(values, first_sequence):
        records = batch(records_of([value]), producer=(7, 0, sequence))
        assert kafka.produce("levels", partition, records) == sequence


def fetch(kafka, offsets, version=11, partition_bytes=LARGE, max_bytes=2 * LARGE, wait_ms=0):
    """For each partition, the offset of each batch and its number of records."""
    partitions = [
        {"partition": index, "fetch_offset": offset, "partition_max_bytes": partition_bytes}
        for index, offset in enumerate(offsets)
    ]
    limits = {"max_wait_ms": wait_ms, "min_bytes": 1, "max_bytes": max_bytes}
    topics = [{"topic": "levels", "partitions": partitions}]
    response = kafka.ask(
        "Fetch", version, replica_id=-1, topics=topics, forgotten_topics_data=[], **limits
    )
    found = []
    for partition in response.responses[0].partitions:
        assert partition.error_code == 0
        batches = iter(MemoryRecords(bytes(partition.records or b"")).next_batch, None)
        found.append([(stored.base_offset, len(list(stored))) for stored in batches])
    return found


@pytest.mark.default
def test_a_fetch_skips_empty_batches_and_waits_at_the_last_one(filtered):
    with Connection(filtered.bootstrap) as kafka:
        store(kafka, [KEPT, *[DROPPED] * 4, KEPT, *[DROPPED] * 3])
    filtered.kill()
    filtered.start()
    with Connection(filtered.bootstrap) as kafka:
        assert fetch(kafka, [0]) == [[(0, 1), (5, 1), (8, 0)]]
        assert fetch(kafka, [1], partition_bytes=1) == [[(5, 1)]]
        for _ in range(2):
            started = time.monotonic()
            assert fetch(kafka, [6], partition_bytes=1, wait_ms=300) == [[(8, 0)]]
            assert time.monotonic() - started > 0.25
        # This is the request of kafka-go.
        assert fetch(kafka, [6], version=10, max_bytes=LARGE) == [[]]
        assert fetch(kafka, [6], version=10) == [[(8, 0)]]

        store(kafka, [KEPT], partition=1)
        assert fetch(kafka, [6, 0], partition_bytes=1, max_bytes=1) == [[(8, 0)], [(0, 1)]]
        # A retry of a dropped batch is known.
        store(kafka, [DROPPED], first_sequence=8)
        store(kafka, [DROPPED, KEPT], first_sequence=9)
        assert fetch(kafka, [6]) == [[(10, 1)]]
        assert fetch(kafka, [5]) == [[(5, 1), (10, 1)]]


def test_kcat_ends_after_empty_batches(filtered):
    with Connection(filtered.bootstrap) as kafka:
        store(kafka, [DROPPED, DROPPED, KEPT, DROPPED, DROPPED])
        store(kafka, [DROPPED, DROPPED], partition=1)
    kcat = ["kcat", "-b", filtered.bootstrap, "-C", "-t", "levels", "-e", "-q"]
    for start, expected in (("beginning", f"{KEPT}\n"), ("-2", "")):
        output = subprocess.check_output([*kcat, "-o", start], timeout=PATIENCE_SECONDS, text=True)
        assert output == expected


def committed_offset(broker, group):
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": group})
    with contextlib.closing(consumer):
        return consumer.committed([TopicPartition("all", 0)], PATIENCE_SECONDS)[0].offset


def test_every_client_reads_past_empty_batches(broker):
    broker.cli("topic", "create", "all", "--partitions=1")
    deploy_builtin(broker, "high", "filter", "-i all --on ingest --var WHERE=>50")
    options = {"enable.idempotence": True, "batch.num.messages": 1, "compression.type": "gzip"}
    producer = Producer({"bootstrap.servers": broker.bootstrap, **options})

    def send(values):
        for value in values:
            producer.produce("all", value, headers={"_o": "-"})
        assert producer.flush(PATIENCE_SECONDS) == 0

    # The long run is larger than the clients' default response.
    values = [DROPPED] * 3 + ["91"] + [DROPPED] * 18_000 + ["92", DROPPED, "93"] + [DROPPED] * 3
    send(values)
    commands = consumer_commands(broker.bootstrap, "all", 4)
    commands[-1] += " --group java"
    with contextlib.ExitStack() as stack:
        clients = []
        for command in commands:
            client = subprocess.Popen(shlex.split(command), stdout=subprocess.PIPE, text=True)
            stack.enter_context(client)
            stack.callback(client.kill)
            clients.append(client)
        wait_until(lambda: committed_offset(broker, "java") == len(values), "Java's position")
        wait_until(lambda: committed_offset(broker, "kafkajs") > 18_000, "KafkaJS's position")
        send([DROPPED, DROPPED, "94"])
        outputs = [client.communicate(timeout=PATIENCE_SECONDS)[0] for client in clients]
    read_values = ([line[-2:] for line in output.splitlines()] for output in outputs)
    results = dict(zip(commands, read_values, strict=True))
    assert not {command for command in commands if results[command] != ["91", "92", "93", "94"]}
