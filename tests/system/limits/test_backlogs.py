"""What clients send waits in their sockets until the broker has memory for it."""

import collections
import re
import socket
import ssl
import subprocess

import pytest

from support import Broker, bursts, free_port, installed, pool, run_sluice, wait_until
from support.http_ingest import reply_on
from support.kafka import LATEST, Connection
from support.mqtt_client import PINGRESP, PUBACK, Client, connect_packet, publish_packet
from support.secure import table

SMALL = {"memory": "48Mi"}
INPUT_BUDGETS = ("request_input", "small_request_input")
UPGRADE = (
    b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Protocol: mqtt\r\n\r\n"
)


@pytest.fixture(autouse=True)
def _many_files():
    with pool.many_files():
        yield


class Gateway(Broker):
    """It has one more listener, without a login."""

    def __init__(self, directory, protocol, *, has_tls, settings=SMALL):
        super().__init__(directory, settings)
        self.port, self.context = free_port(), None
        keys = {"name": "devices", "protocol": protocol, "listen": f"{self.host}:{self.port}"}
        keys["authentication"] = "none"
        if has_tls:
            run_sluice("tls", "init", directory / "tls")
            keys["tls.certificate"] = directory / "tls/gateway.pem"
            keys["tls.key"] = directory / "tls/gateway.key"
            self.context = ssl.create_default_context(cafile=directory / "tls/ca.pem")
        self.tables += table("listener", keys)

    def connect(self):
        link = socket.create_connection((self.host, self.port), bursts.SECONDS)
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.context.wrap_socket(link, server_hostname="localhost") if self.context else link


def of_input(broker, figure, budgets=INPUT_BUDGETS):
    metrics = broker.metrics()
    return sum(metrics.total(f"sluice_memory_budget_{figure}", budget=name) for name in budgets)


def assert_input_was_short(broker):
    """Clients had to wait for it, and all of it has come back."""
    assert of_input(broker, "waits_total") > 0
    wait_until(lambda: of_input(broker, "used_bytes") == 0, "the memory of the input")


def websocket_frame(payload):
    """A mask of zeros changes nothing."""
    return b"\x82\xff" + len(payload).to_bytes(8) + bytes(4) + payload


def read_until(link, end):
    received = b""
    while not received.endswith(end):
        chunk = link.recv(4096)
        assert chunk, received
        received += chunk


@pytest.mark.parametrize(
    ("protocol", "has_tls"),
    [
        ("mqtt", False),
        pytest.param("mqtt", True, marks=pytest.mark.default),
        ("mqtt-websocket", False),
        ("mqtt-websocket", True),
    ],
)
def test_backlogs_of_all_lengths_arrive_whole_and_in_order(tmp_path, protocol, has_tls):
    sizes, device_count = [9_000, 40, 600, 15_000, 20_000, 2_000, 12_000], 250
    payloads = [bytes([number]) * size for number, size in enumerate(sizes, 1)]
    backlog = b"".join(publish_packet("plant", payload, 1, payload[0]) for payload in payloads)
    is_websocket = protocol == "mqtt-websocket"
    frame = websocket_frame if is_websocket else bytes
    with Gateway(tmp_path, protocol, has_tls=has_tls) as broker:
        links = []
        for number in range(device_count):
            links.append(link := broker.connect())
            if is_websocket:
                link.sendall(UPGRADE)
                read_until(link, b"\r\n\r\n")
            link.sendall(frame(connect_packet(f"device-{number}", keep_alive=0)))
            read_until(link, b"\x20\2\0\0")
        bursts.send_at_once(links, frame(backlog), broker)
        for link in links:
            read_until(link, bytes([PUBACK << 4, 2, 0, len(sizes)]))
        assert_input_was_short(broker)
        stored = collections.defaultdict(list)
        with Connection(broker.bootstrap) as reader:
            for record in reader.read("mqtt"):
                stored[dict(record.headers)["mqtt.client"]].append(record.value)
        assert len(stored) == device_count
        assert all(values == payloads for values in stored.values())


def test_kafka_producers_wait_for_the_memory_of_their_tls_records(tmp_path):
    with Gateway(tmp_path, "kafka", has_tls=True) as broker:
        broker.cli("topic", "create", "readings")
        links = [broker.connect() for _ in range(200)]
        requests = [bursts.produce_requests("readings", 2, size) for size in (15_000, 100, 50_000)]
        bursts.send_at_once(links, b"".join(requests), broker)
        for link in links:
            bursts.read_responses(link, 6)
        assert_input_was_short(broker)
        with Connection(broker.bootstrap) as reader:
            assert reader.offset("readings", 0, LATEST) == 6 * len(links)


def test_http_uploads_wait_for_the_memory_of_their_tls_records(tmp_path):
    settings = SMALL | {"http.connections.max": 200}
    with Gateway(tmp_path, "http", has_tls=True, settings=settings) as broker:
        broker.cli("topic", "create", "readings")
        links = [broker.connect() for _ in range(150)]
        body = b"x" * 60_000
        head = b"POST /topics/readings HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\n"
        request = head + b"Content-Length: %d\r\n\r\n" % len(body) + body
        bursts.send_at_once(links, request, broker)
        assert {reply_on(link).status for link in links} == {200}
        assert_input_was_short(broker)


def test_quiet_clients_pass_and_a_waiting_one_outlives_its_keep_alive(tmp_path):
    """Devices that fail inside a packet hold all memory for input, until they are closed."""
    # With less, an unoptimised build is near its limit, which shrinks the budget.
    with Broker(tmp_path, {"memory": "250M"}) as broker:
        quiet = Client(broker.mqtt_port, "quiet")
        quiet.publish("plant", "first", 1, 1)
        quiet.expect(PUBACK, 1)
        reading = publish_packet("plant", bytes(16_000), 1, 1)
        count = int(of_input(broker, "limit_bytes", ["request_input"])) // len(reading)
        assert count > 0
        failed = pool.connect_devices(broker, [f"failed-{number}" for number in range(count)], [])
        for device in failed.values():
            device.send(reading[:1_000])
        wait_until(lambda: of_input(broker, "used_bytes") == count * len(reading), "the packets")
        waiting = Client(broker.mqtt_port, "waiting", keep_alive=2)
        waiting.send(reading)
        wait_until(lambda: of_input(broker, "waits_total") == 1, "the wait")
        for number, size in enumerate((20, 3_000), 2):
            quiet.publish("plant", bytes(size), 1, number)
            quiet.expect(PUBACK, number)
        quiet.ping()
        assert quiet.receive()[0] == PINGRESP
        assert of_input(broker, "waits_total") == 1
        broker.cli("topic", "create", "by-the-owner")
        waiting.expect(PUBACK, 1)
        assert broker.metrics().total("sluice_limit_reached_total", limit="mqtt_packet_timeout") > 0


class RecordDevice:
    """An MQTT client with TLS whose records the test sends itself."""

    def __init__(self, broker, name):
        self.link = socket.create_connection((broker.host, broker.port), 60)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = broker.context.wrap_bio(self.incoming, self.outgoing, False, "localhost")
        self.complete(self.tls.do_handshake)
        self.link.sendall(self.encrypt(connect_packet(name, keep_alive=0)))
        assert self.receive() == b"\x20\2\0\0"

    def complete(self, operation):
        while True:
            try:
                return operation()
            except ssl.SSLWantReadError:
                self.link.sendall(self.outgoing.read())
                received = self.link.recv(65_536)
                assert received
                self.incoming.write(received)

    def encrypt(self, data):
        self.tls.write(data)
        return self.outgoing.read()

    def receive(self):
        return self.complete(lambda: self.tls.read(4))


@pytest.mark.parametrize("header_bytes", [0, 12], ids=["one record", "header apart"])
def test_links_that_fail_inside_a_tls_record_delay_nobody(tmp_path, header_bytes):
    reading, puback = publish_packet("plant", bytes(2_000), 1, 1), bytes([PUBACK << 4, 2, 0, 1])
    with Gateway(tmp_path, "mqtt", has_tls=True, settings={"memory": "250M"}) as broker:
        healthy, *failed = [RecordDevice(broker, f"device-{number}") for number in range(600)]
        rests = []
        for device in failed:
            records = device.encrypt(reading[:header_bytes])
            records += device.encrypt(reading[header_bytes:])
            device.link.sendall(records[:1_448])
            rests.append(records[1_448:])
        healthy.link.sendall(healthy.encrypt(reading))
        assert healthy.receive() == puback
        assert of_input(broker, "waits_total") == 0
        # The links return.
        for device, rest in zip(failed, rests, strict=True):
            device.link.sendall(rest)
        assert all(device.receive() == puback for device in failed)


def queue_sizes(port):
    """The sizes of the receive queues on this port of the broker."""
    command = ["ss", "-Htmn", "state", "established", f"sport = :{port}"]
    listed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return [int(size) for size in re.findall(r",rb(\d+),", listed)]


def test_a_backlog_fills_its_queue_without_exceeding_it(tmp_path):
    """What the kernel drops comes again only after TCP's backoff, of up to two minutes."""
    with Broker(tmp_path, SMALL) as broker:
        devices = pool.connect_devices(broker, [f"device-{n}" for n in range(1_000)], [])
        # The first ones had no cap, and keep their size while they have been offered more.
        pool.close_all([devices.pop(name) for name in list(devices)[:100]])
        wait_until(lambda: len(queue_sizes(broker.mqtt_port)) == len(devices), "their ends")
        with bursts.frozen(broker):
            for device in list(devices.values())[::50]:
                device.socket.setblocking(False)
                device.socket.send(bursts.readings(20, 4_000))
            command = ["ss", "-Htmn", "state", "established", f"sport = :{broker.mqtt_port}"]
            listed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        queues = re.findall(r"(\d+) .*\s+skmem:\(r\d+,rb(\d+),", listed)
        assert any(int(unread) for unread, _ in queues)
        assert all(int(unread) <= int(size) < 65_536 for unread, size in queues)


@pytest.mark.default
def test_a_local_client_gets_segments_that_fit_a_capped_queue(tmp_path):
    """With larger ones, it would stall once a loan has ended."""

    def segment_bytes():
        with socket.create_connection((broker.host, broker.kafka_port)) as link:
            return link.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)

    with Broker(tmp_path, SMALL) as broker:
        assert segment_bytes() > 2_048
        devices = pool.connect_devices(broker, [f"device-{n}" for n in range(200)], [])
        assert segment_bytes() <= 2_048
        pool.close_all(devices.values())
        wait_until(lambda: segment_bytes() > 2_048, "the segments of loopback")


@pytest.mark.default
def test_many_connections_share_the_unused_pool_and_a_fast_producer_gets_more(tmp_path):
    if reason := installed.why_not("ss"):
        pytest.skip(reason)
    with Broker(tmp_path, SMALL) as broker:
        broker.cli("topic", "create", "readings")
        names = [f"device-{number}" for number in range(500)]
        few = pool.connect_devices(broker, names[:90], [])
        [default_bytes] = set(queue_sizes(broker.mqtt_port))
        many = pool.connect_devices(broker, names[90:], [])
        sizes = queue_sizes(broker.mqtt_port)
        unused_bytes = broker.metrics().total("sluice_memory_pool_bytes") - pool.used(broker)
        assert len(sizes) == len(names)
        assert min(sizes) >= 8_192
        assert sum(sizes) <= unused_bytes
        link = many[names[-1]].socket
        tcp_info = link.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)
        assert tcp_info[6] & 0xF > 0, "the broker does not scale its window"
        with Connection(broker.bootstrap) as producer:
            producer.socket.sendall(bursts.produce_requests("readings", 4, 900_000))
            bursts.read_responses(producer.socket, 4)
            assert max(queue_sizes(broker.kafka_port)) > 2 * max(sizes)
        pool.close_all(many.values())
        wait_until(lambda: min(queue_sizes(broker.mqtt_port)) >= default_bytes, "the default size")
        pool.close_all(few.values())
