"""Subscribers that read slowly, or not at all.

The cases about memory need optimised code. With a debug build, `SLOW_SUBSCRIBERS=1000` runs fewer.
"""

import os
import pathlib
import re
import resource
import selectors
import socket
import struct
import time

import pytest

from support import Broker, live, memory_cgroup
from support.mqtt_client import (
    CONNACK,
    PUBACK,
    PUBLISH,
    SUBACK,
    Client,
    connect_packet,
    packet,
    string,
)
from support.producers import publish

MEMORY_BYTES = 130_000_000
DEVICES = int(os.environ.get("SLOW_SUBSCRIBERS", "5000"))
# What a subscriber gets without an acknowledgement while memory is short.
RATIONED_WINDOW = 4


class Device(Client):
    """A subscriber with the receive buffer of a small device, or else with that of Linux."""

    def __init__(self, port, number, qos, is_small):
        self.socket = socket.socket()
        self.socket.settimeout(120)
        self.buffer = b""
        if is_small:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        self.socket.connect(("127.0.0.1", port))
        filters = b"".join(string(f"image/{name}") + bytes([qos]) for name in ("all", number))
        self.send(connect_packet(f"device-{number}", clean=number % 2 == 0, keep_alive=0))
        self.send(packet(0x82, b"\0\1" + filters))

    def take_payloads(self):
        """Reads what has arrived, and acknowledges the complete messages."""
        self.read_more()
        while found := self._split():
            kind, flags, body = found
            assert kind == PUBLISH
            rest = body[2 + struct.unpack_from(">H", body)[0] :]
            if flags & 6:
                self.send(packet(PUBACK << 4, rest[:2]))
            yield rest[2:] if flags & 6 else rest


def connect_devices(broker, count, qos, is_small):
    devices = []
    for first in range(0, count, 100):
        numbers = range(first, min(first + 100, count))
        devices += [Device(broker.mqtt_port, number, qos, is_small) for number in numbers]
        for device in devices[first:]:
            assert [device.receive()[0] for _ in range(2)] == [CONNACK, SUBACK]
    return devices


def chunk(name, index, size):
    return f"{name} {index} ".encode().ljust(size, bytes([65 + index % 26]))


def read_everything(devices, count, expected):
    """All devices read again. `expected(number, index)` is the payload that is due."""
    counts = [0] * len(devices)
    with selectors.DefaultSelector() as selector:
        for number, device in enumerate(devices):
            selector.register(device.socket, selectors.EVENT_READ, number)
        while selector.get_map():
            ready = selector.select(120)
            assert ready, f"{len(selector.get_map())} devices get nothing more"
            for key, _ in ready:
                for payload in devices[key.data].take_payloads():
                    assert payload == expected(key.data, counts[key.data])
                    counts[key.data] += 1
                if counts[key.data] == count:
                    selector.unregister(key.fileobj)


def resident_bytes(broker, field):
    status = pathlib.Path(f"/proc/{broker.process.pid}/status").read_text()
    return int(re.search(rf"{field}:\s*(\d+)", status)[1]) * 1024


def queued_bytes(broker):
    """What the broker's MQTT sockets hold for sending."""
    rows = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:]]
    own = [row for row in rows if int(row[1].split(":")[1], 16) == broker.mqtt_port]
    return sum(int(row[4].split(":")[0], 16) for row in own)


@pytest.fixture
def many_files():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.fixture
def cgroup():
    if reason := memory_cgroup.why_not():
        pytest.skip(reason)
    made = memory_cgroup.MemoryCgroup(f"sluice-slow-{os.getpid()}", MEMORY_BYTES)
    made.count_sockets()
    yield made
    made.remove()


@pytest.mark.parametrize(
    ("is_broadcast", "count", "size", "qos", "is_small"),
    [
        pytest.param(True, 3, 60_000, 1, True, id="one image to small devices"),
        pytest.param(True, 8, 60_000, 0, False, id="one image to large buffers"),
        pytest.param(False, 2, 40_000, 1, True, id="an image for each"),
        pytest.param(True, 60, 900, 0, True, id="small messages"),
    ],
)
def test_subscribers_that_stop_reading_stay_within_the_memory(
    tmp_path, many_files, cgroup, is_broadcast, count, size, qos, is_small
):
    def name(number):
        return "all" if is_broadcast else number

    broker = Broker(tmp_path, {"memory": "130M", "shards": 1})
    broker.prefix = cgroup.prefix()
    with broker:
        server = live.publisher(broker, "first")
        other = live.subscriber(broker, "other", 1, keep_alive=0)
        devices = connect_devices(broker, DEVICES, qos, is_small)
        idle_bytes = resident_bytes(broker, "RssAnon")
        for number in range(1 if is_broadcast else DEVICES):
            for index in range(count):
                live.store(server, f"image/{name(number)}", chunk(name(number), index, size))
        # In this time the live queues change to the log.
        for index in range(16):
            live.store(server, "other", chunk("other", index, 100_000))
            assert other.message().payload == chunk("other", index, 100_000)
            time.sleep(0.5)
        stalled_bytes = resident_bytes(broker, "RssAnon")
        read_everything(devices, count, lambda number, index: chunk(name(number), index, size))
        peak_bytes = resident_bytes(broker, "VmHWM")
        print(f"{DEVICES} devices: {idle_bytes} bytes idle, {stalled_bytes} stalled")
        print(f"at most {peak_bytes} resident, and {cgroup.socket_peak_bytes()} in sockets")
        assert cgroup.oom_kills() == 0
        assert peak_bytes + cgroup.socket_peak_bytes() <= MEMORY_BYTES


def test_persistent_subscribers_with_full_windows_stay_within_the_memory(
    tmp_path, many_files, cgroup
):
    broker = Broker(tmp_path, {"memory": "130M", "shards": 1, "mqtt.send.window": 2048})
    broker.prefix = cgroup.prefix()
    with broker:
        live.publisher(broker, "first")
        options = {"clean": False, "session_expiry": 600, "keep_alive": 0}
        clients = [live.subscriber(broker, "news", 1, f"c{n}", **options) for n in range(DEVICES)]
        publish(broker.mqtt_port, [("news", chunk("news", index, 200)) for index in range(3000)])
        for client in clients:
            assert [client.message(acknowledge=False) for _ in range(RATIONED_WINDOW)]
        time.sleep(10)
        # The shared window has 136,000 places, and the subscribers have filled it.
        assert broker.metrics().total("sluice_mqtt_deliveries_total") > 136_000 * DEVICES / 5000
        peak_bytes = resident_bytes(broker, "VmHWM")
        print(f"{DEVICES} subscribers: {resident_bytes(broker, 'RssAnon')} bytes anonymous")
        print(f"at most {peak_bytes} resident")
        assert cgroup.oom_kills() == 0
        assert peak_bytes + cgroup.socket_peak_bytes() <= MEMORY_BYTES


@pytest.mark.default
def test_the_sockets_of_stalled_subscribers_hold_little_and_lose_nothing(tmp_path):
    """Each has an image of its own, so that the budget for waiting payloads runs out too."""
    with Broker(tmp_path, {"memory": "130M", "shards": 1}) as broker:
        server = live.publisher(broker, "first")
        devices = connect_devices(broker, 100, 1, is_small=True)
        for number in range(100):
            for index in range(4):
                payload = chunk(number, index, 60_000)
                server.publish(f"image/{number}", payload, 1, index + 1)
            for index in range(4):
                server.expect(PUBACK, index + 1)
        assert queued_bytes(broker) < 6_000_000
        read_everything(devices, 4, lambda number, index: chunk(number, index, 60_000))


@pytest.mark.timed
@pytest.mark.parametrize("seconds_each", [0.02, 0.2])
def test_a_response_does_not_wait_behind_the_backlog(tmp_path, seconds_each):
    with Broker(tmp_path) as broker:
        device = Client(broker.mqtt_port, "device", clean=False)
        device.subscribe(1, ("prices/#", 1))
        device.disconnect()
        publish(broker.mqtt_port, [(f"prices/{number}", b"1") for number in range(2000)])
        device = Client(broker.mqtt_port, "device", clean=False)
        for _ in range(3):
            device.send(packet(0x82, b"\0\1" + string("prices/#") + b"\1"))
            start = time.monotonic()
            while (found := device.receive())[0] != SUBACK:
                end = 2 + struct.unpack_from(">H", found[2])[0] + 2
                device.send(packet(PUBACK << 4, found[2][end - 2 : end]))
                time.sleep(seconds_each)
                assert time.monotonic() - start < 6


def test_subscribers_that_change_to_the_log_during_a_commit_miss_nothing(tmp_path):
    count = 6000
    with Broker(tmp_path, {"memory": "130M", "shards": 1, "storage.flash": "on"}) as broker:
        publisher = live.publisher(broker, "first")
        options = {"keep_alive": 0, "receive_maximum": 10}
        clients = [live.subscriber(broker, "news", 1, f"c{n}", **options) for n in range(6)]
        for index in range(count):
            publisher.publish("news", chunk("news", index, 200), 1, index + 1)
            time.sleep(0.001)
        for client in clients:
            for index in range(count):
                assert client.message().payload == chunk("news", index, 200)
