"""After a power cut all devices connect at once, and each computes for seconds in its handshake."""

import asyncio
import base64
import contextlib
import resource
import socket
import ssl
import struct
from pathlib import Path

import pytest

from support import PATIENCE_SECONDS, wait_until
from support.mqtt_client import connect_packet, string
from support.secure import PASSWORD, SecureCluster, SecureMqtt, Site

CONNACK = b"\x20\2\0\0"
UPGRADE = (
    b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Protocol: mqtt\r\n\r\n"
)


@pytest.fixture(autouse=True)
def _open_files():
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def sized(data):
    return struct.pack(">i", len(data)) + data


def login_steps(listener):
    """Each request of a login, with a part of its successful response."""
    connect = connect_packet("", keep_alive=0, user="root", password=PASSWORD)
    if listener.startswith("mqtt"):
        return [(connect, CONNACK)]
    if listener == "websocket":
        frame = bytes([0x82, 0x80 | len(connect), 0, 0, 0, 0]) + connect
        return [(UPGRADE, b" 101 "), (frame, CONNACK)]
    if listener.startswith("http"):
        login = base64.b64encode(f"root:{PASSWORD}".encode())
        request = b"GET /ping HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic %s\r\n\r\n"
        return [(request % login, b" 204 ")]
    handshake = struct.pack(">hhih", 17, 1, 1, -1) + string("PLAIN")
    token = struct.pack(">hhih", 36, 0, 77, -1) + sized(f"\0root\0{PASSWORD}".encode())
    return [(sized(handshake), b"PLAIN"), (sized(token), struct.pack(">ih", 77, 0))]


class Devices(contextlib.ExitStack):
    """Clients that await `compute` before and after their last TLS flight, and stay connected."""

    def __init__(self, site, listener, compute):
        super().__init__()
        self.address = site.host, site.ports[listener]
        self.tls = site.context("root")
        # `compute` stands for this work, which one thread cannot do for a whole crowd.
        self.tls.check_hostname = False
        self.tls.verify_mode = ssl.CERT_NONE
        self.steps = login_steps(listener)
        self.compute = compute
        self.connected = 0

    async def log_in(self, link):
        loop = asyncio.get_running_loop()
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = self.tls.wrap_bio(incoming, outgoing, server_hostname="localhost")

        async def complete(step):
            while True:
                with contextlib.suppress(ssl.SSLWantReadError):
                    return step()
                await loop.sock_sendall(link, outgoing.read())
                received = await loop.sock_recv(link, 8192)
                if not received:
                    raise ConnectionError
                incoming.write(received)

        await loop.sock_connect(link, self.address)
        await complete(tls.do_handshake)
        await self.compute()
        await loop.sock_sendall(link, outgoing.read())
        await self.compute()
        for request, expected in self.steps:
            tls.write(request)
            if expected not in await complete(tls.read):
                raise ConnectionError

    async def keep_trying(self, source, attempt_seconds, delay_seconds):
        await asyncio.sleep(delay_seconds)
        while True:
            link = self.enter_context(socket.socket())
            link.bind((source, 0))
            link.setblocking(False)
            try:
                await asyncio.wait_for(self.log_in(link), attempt_seconds)
            except OSError:
                link.close()
                await asyncio.sleep(1)
            else:
                self.connected += 1
                return

    def connect(self, sources, attempt_seconds, seconds, ramp_seconds=0):
        """Returns how many are connected after `seconds` at most."""

        async def run():
            devices = [
                self.keep_trying(source, attempt_seconds, ramp_seconds * number / len(sources))
                for number, source in enumerate(sources)
            ]
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(asyncio.gather(*devices), seconds)

        asyncio.run(run())
        return self.connected


def addresses(count, distinct):
    hosts = (number % distinct for number in range(count))
    return [f"127.1.{host // 250}.{1 + host % 250}" for host in hosts]


def assert_handshakes_overlap(site, listener, sources):
    """No device ends its handshake before all have begun theirs."""
    with Devices(site, listener, asyncio.Barrier(len(sources)).wait) as devices:
        assert devices.connect(sources, None, PATIENCE_SECONDS) == len(sources)
    assert site.metrics().total("sluice_limit_reached_total", limit="tls_handshake") == 0


@pytest.mark.default
def test_the_handshakes_of_one_address_do_not_wait_for_each_other(site):
    assert_handshakes_overlap(site, "mqtt-mtls", addresses(50, 1))


@pytest.mark.parametrize(
    "listener", ["mqtt", "mqtt-mtls", "websocket", "sasl", "http", "http-mtls"]
)
def test_handshakes_overlap_on_every_listener(site, listener):
    site.add_user("root")
    assert_handshakes_overlap(site, listener, addresses(150, 2))


def test_handshakes_overlap_on_every_node_of_a_cluster(tmp_path):
    with SecureCluster(tmp_path) as cluster:
        cluster.nodes[0].add_user("root")
        for node in cluster.nodes:
            wait_until(lambda node=node: SecureMqtt(node, "root").code == 0, "a login")
            assert_handshakes_overlap(node, "mqtt", addresses(100, 1))


@pytest.mark.timed
@pytest.mark.parametrize("distinct", [1, 1500], ids=["one address", "many addresses"])
@pytest.mark.parametrize(
    ("count", "settings"),
    [
        (450, {"memory": "51M", "mqtt.connections.max": 2000}),
        (190, {"mqtt.connections.max": 200, "max.connections.per.user": 200}),
    ],
    ids=["above the memory", "near the connection limit"],
)
def test_a_crowd_that_gives_up_and_retries_gets_in(tmp_path, count, settings, distinct):
    with (
        Site(tmp_path, settings) as site,
        Devices(site, "mqtt-mtls", lambda: asyncio.sleep(8)) as devices,
    ):
        assert devices.connect(addresses(count, distinct), 25, 240, ramp_seconds=4) == count


def test_a_handshake_may_take_longer_than_ten_seconds(site):
    pauses = iter([12, 0])
    with Devices(site, "mqtt-mtls", lambda: asyncio.sleep(next(pauses))) as devices:
        assert devices.connect(addresses(1, 1), None, PATIENCE_SECONDS) == 1


def test_stalled_handshakes_take_bounded_memory_and_their_queue_is_in_the_verdict(tmp_path):
    def anonymous_bytes():
        status = Path(f"/proc/{site.process.pid}/status").read_text()
        return int(status.split("RssAnon:")[1].split()[0]) * 1024

    # Most of the largest ClientHello, all of which TLS buffers.
    hello = b"\1\0\xff\0".ljust(64_000, b"\0")
    parts = (hello[start : start + 16_000] for start in range(0, len(hello), 16_000))
    records = b"".join(b"\x16\3\1" + struct.pack(">H", len(part)) + part for part in parts)
    with Site(tmp_path) as site, contextlib.ExitStack() as stack:
        assert "logins had to queue" not in site.status_text()
        before = anonymous_bytes()
        for _ in range(2000):
            address = site.host, site.ports["mqtt"]
            link = socket.create_connection(address, PATIENCE_SECONDS, ("127.0.0.2", 0))
            stack.enter_context(link).sendall(records)
        wait_until(lambda: "logins had to queue" in site.status_text(), "the warning")
        assert "on mqtt, for its " in site.status_text()
        assert 10 << 20 < anonymous_bytes() - before < 36 << 20
        assert SecureMqtt(site, "root", certified=True).code == 0
