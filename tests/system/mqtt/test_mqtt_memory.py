"""5,000 MQTT clients on a gateway: idle ones, slow ones, hostile ones, and subscribers of one topic stay
inside the memory limit.

The figure is the high-water mark of the resident memory that the kernel keeps (VmHWM). Where the machine
lets us make a memory cgroup the kernel enforces the limit, too.
"""

import os
import pathlib
import re
import resource
import struct

import pytest

from support import memory_cgroup
from support import free_port
from support.mqtt5_client import Client5
from support.mqtt_client import PINGRESP, PUBACK, Client, Closed, connect_packet, packet, publish_packet, string

CLIENTS = 5_000
SLOW = 60
MEMORY_BYTES = 130_000_000
FLOOD = bytes(100_000)


@pytest.fixture
def many_files():
    """As many descriptors as the system allows, for the clients and for the broker."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert hard >= CLIENTS + 1000, "the hard limit of open files is too low"
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def high_water_bytes(broker):
    status = pathlib.Path(f"/proc/{broker.process.pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith("VmHWM:"))
    return int(line.split()[1]) * 1024


def connect_all(port):
    """Every fourth client has a session that outlives it, every tenth one a subscription; all have
    published."""
    clients = []
    for number in range(CLIENTS):
        client = Client(port, f"sensor-{number:05}", clean=number % 4 != 0, keep_alive=0, timeout=60)
        if number % 10 == 0:
            client.subscribe(1, (f"command/{number}/#", 1))
        client.publish("state", "up", 1, 2)
        client.expect(PUBACK, 2)
        clients.append(client)
    return clients


def hostile_bytes(seeded):
    """A stream that is nearly MQTT: packets with lying lengths, torn, mutated."""
    valid = [
        connect_packet("x", clean=False, will=("w", "x" * 500, 1, True)), packet(0xC0, b""),
        publish_packet("a/b", "x" * 300, 1, 1), publish_packet("a", "x", 2, 2),
        packet(0x82, struct.pack(">H", 9) + string("#") + b"\1"), packet(0x62, b"\0\1"),
    ]
    stream = valid[0] if seeded.random() < 0.5 else b""
    for _ in range(seeded.randrange(1, 20)):
        data = bytearray(seeded.choice(valid))
        for _ in range(seeded.randrange(3)):
            data[seeded.randrange(len(data))] = seeded.randrange(256)
        stream += data
    # The longest packet that is taken, of which a part comes, or a length beyond all limits.
    return stream + seeded.choice([b"\x32\xff\xff\x0f" + bytes(50_000), b"\x30\xff\xff\xff\x7f", b""])


def be_hostile(port, seeded):
    for _ in range(12):
        crowd = [Client(port, connect=False, timeout=10) for _ in range(20)]
        for client in crowd:
            try:
                client.send(hostile_bytes(seeded))
            except Closed:
                pass
        for client in crowd:
            client.close()


IDLE = 3_000
# The goal is 4 KiB of the broker's own memory for a connection that does nothing.
IDLE_BYTES = 4096
UPGRADE = (b"GET /mqtt HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
           b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n"
           b"Sec-WebSocket-Protocol: mqtt\r\nOrigin: http://localhost:3000\r\n"
           b"User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0\r\n\r\n")


def connect_plain(port, number):
    return Client(port, f"idle-{number:05}", keep_alive=0, timeout=60)


def connect_websocket(port, number):
    client = Client(port, connect=False, timeout=60)
    client.send(UPGRADE)
    answer = b""
    while b"\r\n\r\n" not in answer:
        answer += client.socket.recv(4096)
    assert answer.startswith(b"HTTP/1.1 101 "), answer
    # A mask of zeros changes nothing.
    body = connect_packet(f"idle-{number:05}", keep_alive=0)
    client.send(bytes([0x82, 0x80 | len(body), 0, 0, 0, 0]) + body)
    assert client.socket.recv(4096) == b"\x82\x04\x20\x02\0\0"
    return client


def resident_bytes(broker):
    pages = pathlib.Path(f"/proc/{broker.process.pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.parametrize("way", ["TCP", "WebSocket"])
def test_an_idle_connection_takes_little(start_broker, many_files, way):
    websocket_port = free_port()
    broker = start_broker(flags=["--memory", "130M", "--shards", "1", "--mqtt-websocket-listen",
                                 f"127.0.0.1:{websocket_port}"])
    connect = connect_plain if way == "TCP" else connect_websocket
    port = broker.mqtt_port if way == "TCP" else websocket_port
    # What is made once is made by the first ones.
    clients = [connect(port, number) for number in range(500)]
    before = resident_bytes(broker)
    clients += [connect(port, number) for number in range(500, 500 + IDLE)]
    each = (resident_bytes(broker) - before) / IDLE
    print(f"{way}: {each:.0f} bytes for each of {IDLE} idle connections")
    assert each <= IDLE_BYTES
    for client in clients:
        client.close()
    broker.stop()


def test_five_thousand_clients_stay_inside_the_memory_limit(start_broker, seeded, many_files):
    broker = start_broker(flags=["--memory", "130M", "--shards", "1"])
    port = broker.mqtt_port
    clients = connect_all(port)
    idle = high_water_bytes(broker)
    slow = clients[:SLOW]
    for client in slow:
        client.subscribe(3, ("flood", 0))
    publisher = clients[-1]
    for number in range(1, 151):
        publisher.publish("flood", FLOOD, 1, number)
        publisher.expect(PUBACK, number)
        if number % 50 == 0:
            be_hostile(port, seeded)
    # Whoever is quiet was kept, and is answered.
    for client in clients[SLOW:]:
        client.ping()
    for client in clients[SLOW:]:
        assert client.receive()[0] == PINGRESP
    # A slow one that reads at last gets its messages from the log, in order.
    assert slow[0].message(timeout=30)[1] == FLOOD
    most = high_water_bytes(broker)
    print(f"high-water mark: {idle} bytes with {CLIENTS} idle clients, {most} at the end")
    assert most <= MEMORY_BYTES
    for client in clients:
        client.close()
    broker.stop()


RETAINED = 2_000
SILENT = 600


def test_subscribers_that_take_nothing_do_not_hold_what_is_retained(start_broker, many_files):
    broker = start_broker(flags=["--memory", "130M", "--shards", "1"])
    publisher = Client(broker.mqtt_port, "publisher", timeout=60)
    for number in range(1, RETAINED + 1):
        publisher.publish(f"state/{number:04}", "up", 1, number, retain=True)
        if number % 50 == 0:
            for earlier in range(number - 49, number + 1):
                publisher.expect(PUBACK, earlier)
    silent = []
    for number in range(SILENT):
        silent.append(Client(broker.mqtt_port, f"silent-{number}", timeout=60))
        silent[-1].subscribe(1, ("#", 1))
    held = [[client.message(60, acknowledge=False) for _ in range(20)] for client in silent]
    most = high_water_bytes(broker)
    print(f"high-water mark: {most} bytes with {SILENT} silent subscribers of {RETAINED} messages")
    assert most <= MEMORY_BYTES
    # One that wakes up gets all of it.
    for message in held[0]:
        silent[0].send(packet(0x40, struct.pack(">H", message[4])))
    topics = [message[0] for message in held[0]]
    topics += [silent[0].message(60)[0] for _ in range(RETAINED - 20)]
    assert topics == [f"state/{number:04}" for number in range(1, RETAINED + 1)]
    for client in silent:
        client.close()
    broker.stop()


HOARDERS = 12


def test_sessions_whose_clients_are_away_do_not_take_all_memory(start_broker):
    flags = ["--memory", "130M", "--shards", "1", "--mqtt-packet-max-bytes", "1M"]
    broker, granted = start_broker(flags=flags), []
    for number in range(HOARDERS):
        client, codes = Client(broker.mqtt_port, f"hoarder-{number}", clean=False, timeout=60), []
        if client.code != 0:
            # The pool has no memory for another session.
            granted.append(0)
            continue
        for packet_id in range(1, 11):
            filters = [(f"{packet_id}/{level}/".ljust(500, "x"), 1) for level in range(1_000)]
            codes += client.subscribe(packet_id, *filters)
        granted.append(codes.count(1))
        client.disconnect()
    assert granted[0] == 10_000 and granted[-1] == 0
    # Whoever has no session has its own share all the same.
    client = Client(broker.mqtt_port, "guest")
    assert client.subscribe(1, ("a", 1)) == [1]
    most = high_water_bytes(broker)
    broker.stop()
    broker.start()
    assert Client(broker.mqtt_port, "hoarder-0", clean=False).session_present
    most = max(most, high_water_bytes(broker))
    print(f"high-water mark: {most} bytes with {sum(granted)} long filters of {HOARDERS} sessions")
    assert most <= MEMORY_BYTES
    broker.stop()


@pytest.fixture
def limited():
    """A memory cgroup of the limit; None where the machine does not let us make one."""
    reason = memory_cgroup.why_not()
    if reason:
        print(f"no memory cgroup ({reason}): only VmHWM is looked at")
        yield None
        return
    cgroup = memory_cgroup.MemoryCgroup(f"sluice-mqtt-{os.getpid()}", MEMORY_BYTES)
    yield cgroup
    cgroup.remove()


NEWS = 40
# Of 5,000 subscribers so many keep all that they get unacknowledged until the others have everything.
LATE = 100


def news(number):
    return f"news {number} ".ljust(200, "x").encode()


def subscribe_all(port):
    """Subscribers of one topic: every fourth with a session that outlives it, every fifth with QoS 0."""
    subscribers = []
    for number in range(CLIENTS):
        session = {"clean": False, "session_expiry": 3600} if number % 4 == 0 else {}
        client = Client5(port, f"reader-{number:05}", keep_alive=0, receive_maximum=32, **session)
        qos = 0 if number % 5 == 4 else 1
        assert client.subscribe(1, ("news", qos)) == [qos]
        subscribers.append((client, qos))
    return subscribers


def take_news(client, qos, count, acknowledge=True):
    """The next messages, each once and in order, with the quality of the subscription."""
    found = [client.message(60, acknowledge) for _ in range(count)]
    assert {(topic, quality, retain) for topic, _, quality, retain, *_ in found} == {("news", qos, False)}
    return [payload for _, payload, *_ in found], [message.packet_id for message in found]


def cpu_seconds(broker):
    fields = pathlib.Path(f"/proc/{broker.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def counted(broker, name):
    found = re.findall(rf"^{name}(?:{{.*}})? ([0-9.e+]+)$", broker.metrics().text, re.M)
    assert found, name
    return sum(map(float, found))


def test_five_thousand_subscribers_of_one_topic_get_each_message_once(
        start_broker, many_files, limited, tmp_path):
    broker = start_broker(flags=["--memory", "130M", "--shards", "1"])
    if limited:
        broker.stop()
        broker.prefix = limited.prefix()
        broker.start()
        assert limited.processes() == [broker.process.pid]
    port = broker.mqtt_port
    publisher = Client(port, "publisher", timeout=60)
    subscribers = subscribe_all(port)
    idle, cpu = high_water_bytes(broker), cpu_seconds(broker)
    for number in range(1, NEWS + 1):
        publisher.publish("news", news(number), 1, number)
        publisher.expect(PUBACK, number)
    expected = [news(number) for number in range(1, NEWS + 1)]
    late = [client for client, qos in subscribers if qos == 1][:LATE]
    # Their window is 32 messages: the other ones wait in the log.
    held = {client: take_news(client, 1, 32, acknowledge=False) for client in late}
    for client, qos in subscribers:
        if client not in held:
            assert take_news(client, qos, NEWS)[0] == expected
    assert counted(broker, "sluice_mqtt_deliveries_total") == NEWS * (CLIENTS - LATE) + 32 * LATE
    cpu = cpu_seconds(broker) - cpu
    reads = counted(broker, "sluice_mqtt_subscriber_reads_total")
    for client, (payloads, packet_ids) in held.items():
        for packet_id in packet_ids:
            client.send(packet(0x40, struct.pack(">H", packet_id)))
        assert payloads + take_news(client, 1, NEWS - 32)[0] == expected
    # Nobody gets anything twice.
    for client, _ in subscribers:
        client.ping()
    for client, _ in subscribers:
        assert client.receive()[0] == PINGRESP
    most = high_water_bytes(broker)
    deliveries = counted(broker, "sluice_mqtt_deliveries_total")
    print(f"high-water mark: {idle} bytes with {CLIENTS} subscribers, {most} at the end; "
          f"{cpu / deliveries * 1e6:.1f} µs of CPU and {reads / deliveries:.4f} reads for a delivery")
    assert deliveries == NEWS * CLIENTS
    assert most <= MEMORY_BYTES
    if limited:
        assert limited.oom_kills() == 0
    for client, _ in subscribers:
        client.close()
    broker.stop()
