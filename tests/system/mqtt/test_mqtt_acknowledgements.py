"""The PUBACKs that one commit releases for a client share a TCP segment."""

import socket
import struct

import pytest

from support import Broker
from support.mqtt_client import PUBACK, Client, publish_packet

WINDOW = 20
WINDOW_COUNT = 10
# `tcpi_data_segs_in` of Linux's `struct tcp_info`.
DATA_SEGMENTS_IN = struct.Struct("152xI")


def received_segments(client):
    info = client.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, DATA_SEGMENTS_IN.size)
    return DATA_SEGMENTS_IN.unpack(info)[0]


def publish_window(client):
    """Publishes to many partitions, in so few bytes that the broker takes them in one read."""
    packet_ids = range(1, WINDOW + 1)
    client.send(b"".join(publish_packet(f"t{number}", "1", 1, number) for number in packet_ids))
    for packet_id in packet_ids:
        client.expect(PUBACK, packet_id)


@pytest.mark.parametrize("flash", [pytest.param("off", marks=pytest.mark.default), "on"])
def test_a_window_across_partitions_is_acknowledged_in_one_segment(tmp_path, flash):
    with Broker(tmp_path, {"shards": 1, "num.partitions": 32, "storage.flash": flash}) as broker:
        client = Client(broker.mqtt_port)
        publish_window(client)
        before = received_segments(client)
        for _ in range(WINDOW_COUNT):
            publish_window(client)
        assert WINDOW_COUNT <= received_segments(client) - before <= 2 * WINDOW_COUNT
