"""Clients that are too old: Kafka has no answer for them, so that only the log can say why."""

import socket
import struct

from support.kafka import Connection, Record, batch

PRODUCE, METADATA = 0, 3
LOG_LINE = "closing connection: unsupported API version"


def ask_and_be_closed(broker, key, version, client_id):
    name = client_id.encode()
    header = struct.pack(f">hhih{len(name)}s", key, version, 1, len(name), name)
    with socket.create_connection((broker.host, broker.kafka_port), timeout=10) as client:
        client.sendall(struct.pack(">i", len(header)) + header)
        assert client.recv(1) == b""


def test_the_log_says_who_is_too_old_and_does_not_repeat_it(start_broker):
    broker = start_broker(flags=["--shards", "1"])
    for _ in range(5):
        ask_and_be_closed(broker, PRODUCE, 2, "sensor\n7")
    ask_and_be_closed(broker, METADATA, 99, "x" * 9000)
    lines = [line for line in broker.log().splitlines() if LOG_LINE in line]
    assert len(lines) == 1, lines
    for word in ("WARN", "127.0.0.1:", r"sensor\n7", "Produce", "version 2"):
        assert word in lines[0]
    broker.stop()


def test_fetch_3_is_served_with_current_batches_and_not_advertised(start_broker):
    broker = start_broker()
    broker.cli("topic", "create", "t")
    with Connection(broker.bootstrap) as kafka:
        kafka.produce("t", 0, batch([Record(None, b"21.5", 1)]))
        stored = kafka.fetch("t", 0, 0)
        ranges = kafka.ask("ApiVersions", 2).api_keys
        assert [api.min_version for api in ranges if api.api_key == 1] == [4]
        header, topic = struct.pack(">hhih", 1, 3, 7, -1), struct.pack(">ih1si", 1, 1, b"t", 1)
        limits, partition = struct.pack(">iiii", -1, 500, 1, 999), struct.pack(">iqi", 0, 0, 999)
        kafka.send_frame(header + limits + topic + partition)
        # The correlation id, the throttle time, and the partition with its high watermark.
        expected = struct.pack(">ii", 7, 0) + topic + struct.pack(">ihqi", 0, 0, 1, len(stored))
        assert kafka.receive_frame() == expected + stored
