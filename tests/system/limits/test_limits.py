"""Limits: 130 MB holds 2,000 busy connections, and reaching a limit is counted and logged."""

import contextlib
import resource
import socket
from pathlib import Path

import pytest

from support import Broker, wait_until
from support.kafka import Connection, Record, batch
from wire import framed

CONNECTIONS = 2_000
TIMESTAMP = 1_700_000_000_000


def reached(broker, limit):
    return broker.metrics().total("sluice_limit_reached_total", limit=limit)


def warnings(broker, limit):
    return [line for line in broker.log().splitlines() if f'limit="{limit}"' in line]


def is_served(connection):
    with contextlib.suppress(ConnectionError):
        connection.send("ApiVersions", 0)
    return not connection.is_closed()


def create(broker, partitions=1):
    topic = {"name": "t", "num_partitions": partitions, "replication_factor": 1}
    with Connection(broker.bootstrap) as connection:
        connection.ask("CreateTopics", 4, topics=[topic], timeout_ms=60_000)


def produce(broker, size=1, timestamp=TIMESTAMP):
    with Connection(broker.bootstrap) as connection:
        connection.try_produce("t", 0, batch([Record(None, bytes(size), timestamp)]))


def send(broker, data):
    with Connection(broker.bootstrap) as connection, contextlib.suppress(ConnectionError):
        connection.socket.sendall(data)
        assert connection.is_closed()


def ask_coordinator(broker, api, version, **fields):
    with Connection(broker.bootstrap) as connection:
        wait_until(
            lambda: connection.ask("FindCoordinator", 1, key="g", key_type=0).error_code == 0,
            "a coordinator",
        )
        wait_until(
            lambda: connection.ask("OffsetFetch", 2, group_id="g", topics=None).error_code == 0,
            "the groups to be loaded",
        )
        connection.ask(api, version, group_id="g", member_id="", **fields)


def join(broker, session_timeout_ms=10_000, metadata=b""):
    protocols = [{"name": "range", "metadata": metadata}]
    fields = {"protocol_type": "consumer", "session_timeout_ms": session_timeout_ms}
    ask_coordinator(broker, "JoinGroup", 3, protocols=protocols, **fields)


def commit(broker, metadata):
    partition = {"partition_index": 0, "committed_offset": 1, "committed_metadata": metadata}
    topics = [{"name": "t", "partitions": [partition]}]
    ask_coordinator(broker, "OffsetCommit", 8, generation_id_or_member_epoch=-1, topics=topics)


# Limit, how to reach it, and the key or word that its warning must have.
CASES = [
    ("partitions_per_topic", lambda broker: create(broker, 10_001), "several topics"),
    ("partitions", lambda broker: create(broker, 9_000), "`memory`"),
    ("max_message_bytes", lambda broker: produce(broker, 2_000_000), "max.message.bytes"),
    ("message_timestamp", lambda broker: produce(broker, timestamp=1 << 60), "after.max.ms"),
    (
        "socket_request_max_bytes",
        lambda broker: send(broker, b"\x7f\0\0\0\0\0\0\x09"),
        "request.max",
    ),
    (
        "invalid_request",
        lambda broker: send(broker, b"GET / HTTP/1.1\r\n\r\n"),
        "security.protocol",
    ),
    ("group_session_timeout", lambda broker: join(broker, 1), "group.min.session.timeout.ms"),
    ("group_request_size", lambda broker: join(broker, metadata=bytes(1_100_000)), "group 'g'"),
    ("offset_metadata", lambda broker: commit(broker, "x" * 5_000), "metadata is too long"),
]


@pytest.mark.default
def test_each_limit_counts_every_refusal_and_warns_once(tmp_path):
    with Broker(tmp_path / "first", {"memory": "64M"}) as broker:
        for limit, reach, word in CASES:
            if limit == "max_message_bytes":
                create(broker)
            before = reached(broker, limit)
            for _ in range(3):
                reach(broker)
            assert (before, reached(broker, limit)) == (0, 3), limit
            (line,) = warnings(broker, limit)
            assert "WARN" in line and word in line, line


@pytest.mark.default
@pytest.mark.parametrize("key", ["max.connections", "max.connections.per.ip"])
def test_refused_connections_are_counted_and_the_warning_names_the_key(tmp_path, key):
    limit = key.replace(".", "_")
    with Broker(tmp_path, {key: 3}) as broker, contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(broker.bootstrap)) for _ in range(10)]
        refused = sum(not is_served(one) for one in connections)
        assert refused >= 7
        assert reached(broker, limit) == refused
        (line,) = warnings(broker, limit)
        assert f"raise {key}" in line and "127.0.0.1" in line


def test_the_rest_of_a_burst_and_a_silent_admin_client_reach_the_log(tmp_path):
    with Broker(tmp_path) as broker, socket.create_connection(("127.0.0.1", broker.admin_port)):
        for _ in range(5):
            send(broker, b"GET / HTTP/1.1\r\n\r\n")
        wait_until(lambda: len(warnings(broker, "invalid_request")) == 2, "the second warning")
        assert "suppressed=4" in warnings(broker, "invalid_request")[1]
        assert reached(broker, "admin_timeout") == 1


@pytest.mark.parametrize(
    ("value_bytes", "requests"),
    [pytest.param(15_000, 1, marks=pytest.mark.default), (100, 64), (15_000, 5), (200_000, 1)],
)
def test_130_megabytes_hold_2000_connections_that_all_produce(tmp_path, value_bytes, requests):
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    records = batch([Record(None, bytes(value_bytes), TIMESTAMP)])
    topics = [{"name": "t", "partition_data": [{"index": 0, "records": records}]}]
    request = framed("Produce", 9, acks=-1, timeout_ms=100_000, topic_data=topics)
    with Broker(tmp_path) as broker, contextlib.ExitStack() as stack:
        create(broker)
        connections = []
        for _ in range(CONNECTIONS):
            connections.append(stack.enter_context(Connection(broker.bootstrap)))
            assert is_served(connections[-1])
        for connection in connections:
            connection.socket.sendall(request * requests)
        for connection in connections:
            assert all(connection.receive_frame() for _ in range(requests))
        assert connections[0].offset("t", 0, -1) == CONNECTIONS * requests
        status = Path(f"/proc/{broker.process.pid}/status").read_text()
        peak_bytes = int(status.split("VmHWM:")[1].split()[0]) * 1024
        print(f"peak resident memory: {peak_bytes / 1e6:.0f} MB")
        assert peak_bytes < 130e6
