"""Requests that fill a broker's memory, and readings of that memory."""

import contextlib
import os
import pathlib
import socket
import time

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from support.mqtt_client import Client
from wire import Wire, batch, framed

RECORDS, VALUE_BYTES, FETCH_BYTES = 40, 900_000, 1 << 20
# More than two sockets hold: each client then keeps the memory of an answer or two.
UNREADING_CLIENTS, UNREAD_FETCHES = 8, 8
CLIENT_SOCKET_BYTES = 32 << 10
LOG_LINE = "timeout waiting for the client to read its responses"
WAIT_MS = 300_000
MEMORY_BYTES = 130_000_000


def fetch_request(offset, topic="large", max_wait_ms=500):
    part = {"partition": 0, "partition_max_bytes": FETCH_BYTES, "fetch_offset": offset}
    return {
        "replica_id": -1,
        "max_wait_ms": max_wait_ms,
        "min_bytes": 1,
        "max_bytes": 50 << 20,
        "isolation_level": 0,
        "session_id": 0,
        "session_epoch": -1,
        "rack_id": "",
        "topics": [{"topic": topic, "partitions": [part]}],
    }


def start_filled(start_broker, *flags, environment=None):
    broker = start_broker(
        flags=("--memory", "130M", "--shards", "1", *flags), environment=environment
    )
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    topics = [NewTopic("large", 1, 1), NewTopic("quiet", 1, 1)]
    for future in admin.create_topics(topics).values():
        future.result()
    producer = Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 0})
    for _ in range(RECORDS):
        producer.produce("large", os.urandom(VALUE_BYTES), partition=0)
        producer.flush(30)
    assert producer.flush(30) == 0
    return broker


def peak_bytes(broker):
    status = pathlib.Path(f"/proc/{broker.process.pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith("VmHWM:"))
    return int(line.split()[1]) * 1024


def memory_used(broker, budget):
    rows = [
        row
        for row in broker.metrics().text.splitlines()
        if row.startswith("sluice_memory_budget_used_bytes") and f'budget="{budget}"' in row
    ]
    assert rows, f"the budget {budget} is shown"
    return sum(int(row.split()[-1]) for row in rows)


def ask_and_read_nothing(broker, fetches):
    wire = Wire(broker.bootstrap)
    wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, CLIENT_SOCKET_BYTES)
    for number in range(fetches):
        wire.send("Fetch", 11, **fetch_request(number % RECORDS))
    return wire


@contextlib.contextmanager
def take_all_memory(broker):
    """Clients that have asked for much and read nothing."""
    with contextlib.ExitStack() as stack:
        wires = [
            stack.enter_context(ask_and_read_nothing(broker, UNREAD_FETCHES))
            for _ in range(UNREADING_CLIENTS)
        ]
        deadline = time.monotonic() + 10
        looks = [0]
        # Until their sockets are full, and one of them waits for memory.
        while looks[-1] <= 6 * FETCH_BYTES or looks[-10:] != looks[-1:] * 10:
            assert time.monotonic() < deadline, "their answers hold memory"
            time.sleep(0.1)
            looks.append(memory_used(broker, "responses"))
        yield wires


def create(broker, topics):
    size = {"configs": [{"name": "max.message.bytes", "value": "4000000"}]}
    wanted = [new_topic(name, count) | size for name, count in topics.items()]
    with Wire(broker.bootstrap, seconds=120) as wire:
        answer = wire.ask("CreateTopics", 4, topics=wanted, timeout_ms=60_000)
    assert {topic.error_code for topic in answer.topics} == {0}


def produce(broker, topic, partitions, value_bytes):
    records = batch(bytes(value_bytes))
    with Wire(broker.bootstrap, seconds=60) as wire:
        for index in partitions:
            data = [{"name": topic, "partition_data": [{"index": index, "records": records}]}]
            answer = wire.ask(
                "Produce", 8, transactional_id=None, acks=-1, timeout_ms=30_000, topic_data=data
            )
            assert answer.responses[0].partition_responses[0].error_code == 0


def fetch(topic, partitions, bytes_max=1 << 20, **others):
    parts = [
        {"partition": index, "fetch_offset": 0, "partition_max_bytes": bytes_max}
        for index in range(partitions)
    ]
    usual = {
        "replica_id": -1,
        "max_wait_ms": WAIT_MS,
        "min_bytes": 1,
        "max_bytes": 50 << 20,
        "session_epoch": -1,
        "topics": [{"topic": topic, "partitions": parts}],
    }
    return framed("Fetch", 7, **usual | others)


def subscribed(broker, client_id, qos=1):
    client = Client(broker.mqtt_port, client_id, keep_alive=0)
    assert client.subscribe(1, ("t/#", qos)) == [qos]
    return client


def skip_frame(wire):
    """Reads an answer without keeping it, and returns its size."""
    with wire.socket.makefile("rb") as stream:
        return len(stream.read(int.from_bytes(stream.read(4), "big")))


def new_topic(name, partitions):
    return {
        "name": name,
        "num_partitions": partitions,
        "replication_factor": 1,
        "assignments": [],
        "configs": [{"name": "retention.ms", "value": "3600000"}],
    }


def anonymous_bytes(broker):
    status = pathlib.Path(f"/proc/{broker.process.pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith("RssAnon:"))
    return int(line.split()[1]) * 1024
