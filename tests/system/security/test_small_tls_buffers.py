"""Devices that cannot take a TLS record above the size of their packets."""

import struct

import pytest

from support import wait_until
from support.mqtt_client import CONNACK, PUBACK, Client, connect_packet, publish_packet
from support.secure import PASSWORD, SecureCluster, SecureMqtt

TOPIC = "cmd/valve"
UPGRADE = (
    b"GET /mqtt HTTP/1.1\r\nHost: gateway\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Protocol: mqtt\r\n\r\n"
)
# Of a PUBLISH with QoS 1 and at least 128 bytes, beside its payload.
HEADER_BYTES = 7 + len(TOPIC)


class Device(Client):
    """Has a persistent session, and notes the size of each TLS record."""

    def __init__(self, site, listener):
        super().__init__(site.ports[listener], connect=False)
        self.socket = site.context().wrap_socket(self.socket, server_hostname="localhost")
        self.is_websocket = listener == "websocket"
        self.record_sizes = []
        self.framed = b""
        if self.is_websocket:
            super().send(UPGRADE)
            assert self.read().endswith(b"\r\n\r\n")
        self.send(connect_packet("valve", clean=False, user="root", password=PASSWORD))
        kind, _, body = self.receive()
        assert (kind, body[1]) == (CONNACK, 0)

    def send(self, data):
        # A binary frame whose mask is zero.
        header = bytes([0x82, 0x80 | len(data), 0, 0, 0, 0]) if self.is_websocket else b""
        super().send(header + data)

    def read(self):
        """OpenSSL returns the plaintext of one record."""
        record = super().read()
        self.record_sizes.append(len(record))
        return record

    def read_more(self):
        if not self.is_websocket:
            super().read_more()
            return
        size = self._take(2)[1]
        if size == 126:
            [size] = struct.unpack(">H", self._take(2))
        self.buffer += self._take(size)

    def _take(self, size):
        while len(self.framed) < size:
            self.framed += self.read()
        taken, self.framed = self.framed[:size], self.framed[size:]
        return taken


def record_sizes(site, listener, payloads):
    """The records in which a device gets the commands that have waited for it."""
    device = Device(site, listener)
    assert device.subscribe(1, (TOPIC, 1)) == [1]
    device.disconnect()
    operator = SecureMqtt(site, "root")
    for payload in payloads:
        operator.publish(TOPIC, payload, qos=1, packet_id=1)
        assert operator.acknowledged(PUBACK, 1) == 0
    device = Device(site, listener)
    assert [device.message()[1] for _ in payloads] == payloads
    device.disconnect()
    operator.disconnect()
    return device.record_sizes


def assert_small_packets_have_small_records(site, listener, seeded):
    sizes = [120] * 12 + [1024 - HEADER_BYTES, 900, 900] + [5] * 4
    payloads = [seeded.randbytes(size) for size in sizes]
    assert len(publish_packet(TOPIC, payloads[12], 1, 1)) == 1024
    assert max(record_sizes(site, listener, payloads)) <= 1024


@pytest.mark.default
@pytest.mark.parametrize("listener", ["mqtt", "websocket"])
def test_only_a_large_packet_has_a_large_record(site, seeded, listener):
    site.add_user("root")
    assert_small_packets_have_small_records(site, listener, seeded)
    payloads = [seeded.randbytes(size) for size in (200, 1500, 1500, 200, 9000, 200)]
    large = [size for size in record_sizes(site, listener, payloads) if size > 1024]
    # A record may begin with the 4 bytes of a frame header.
    packet_sizes = [size + HEADER_BYTES for size in (1500, 1500, 9000)]
    assert large == pytest.approx(packet_sizes, abs=4 if listener == "websocket" else 0)


@pytest.mark.parametrize("listener", ["mqtt", "websocket"])
def test_records_stay_small_behind_a_full_socket(site, seeded, listener):
    site.add_user("root")
    device, operator = Device(site, listener), SecureMqtt(site, "root")
    assert device.subscribe(1, (TOPIC, 0)) == [0]
    payloads = [seeded.randbytes(seeded.randint(1, 1024 - HEADER_BYTES)) for _ in range(6000)]
    for payload in payloads:
        operator.publish(TOPIC, payload)
    operator.publish("end", b"", qos=1, packet_id=1)
    assert operator.acknowledged(PUBACK, 1) == 0
    assert [device.message()[1] for _ in payloads] == payloads
    assert max(device.record_sizes) <= 1024


def test_every_node_of_a_cluster_sends_small_records(tmp_path, seeded):
    with SecureCluster(tmp_path) as cluster:
        cluster.nodes[0].add_user("root")
        for node in cluster.nodes:
            wait_until(lambda node=node: SecureMqtt(node, "root").code == 0, "a login")
            for listener in ("mqtt", "websocket"):
                assert_small_packets_have_small_records(node, listener, seeded)
