"""Fills a broker with thousands of lasting objects, and reads its pool of memory."""

import contextlib
import itertools
import resource
import socket
import struct
import time
from collections.abc import Iterable, Iterator, Sequence

from support.broker import Broker
from support.kafka import Connection, Record, batch
from support.mqtt5_client import Client5
from support.mqtt_client import CONNACK, SUBACK, Client, Closed, connect_packet, packet, string
from support.mqtt_publishers import retain_all

INVALID_PARTITIONS = 37
AT_ONCE = 100

_ballast_numbers = itertools.count(1)


@contextlib.contextmanager
def many_files() -> Iterator[None]:
    """As many descriptors as the system allows, also for the brokers that start meanwhile."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def used(broker: Broker, **labels: str) -> float:
    """Bytes of the pool that one `kind` uses, or all of them."""
    return broker.metrics().total("sluice_memory_pool_used_bytes", **labels)


def free(broker: Broker) -> float:
    """Bytes of the pool that are neither used nor in reserve."""
    return broker.metrics().total("sluice_memory_pool_free_bytes")


def finding(broker: Broker) -> str:
    """What `sluice status` says about the memory."""
    checks = broker.admin_json("/status")["checks"]
    return str(next(check["detail"] for check in checks if check["name"] == "memory"))


def create_topics(
    broker: Broker, names: Sequence[str], partitions: int = 1, replicas: int = 1
) -> list[str]:
    """Returns the topics that were not refused for lack of memory."""
    shape = {"num_partitions": partitions, "replication_factor": replicas}
    created = []
    with Connection(broker.bootstrap) as connection:
        for first in range(0, len(names), AT_ONCE):
            topics = [
                {"name": name, "assignments": [], "configs": [], **shape}
                for name in names[first : first + AT_ONCE]
            ]
            results = connection.ask("CreateTopics", 4, topics=topics, timeout_ms=60_000).topics
            codes = {result.error_code for result in results}
            if not codes <= {0, INVALID_PARTITIONS}:
                raise AssertionError(f"unexpected errors: {codes}")
            created += [result.name for result in results if result.error_code == 0]
    return created


def leave_free(broker: Broker, free_bytes: int) -> None:
    """Fills the pool with empty partitions, until about so much is free."""
    count_max = 5_000
    while (count := min(count_max, int(free(broker) - free_bytes) // 6_000)) > 0:
        name = f"ballast-{next(_ballast_numbers)}"
        result = broker.cli("topic", "create", name, "--partitions", count, check=False)
        # With an uplink, a new partition needs more, and some tables are charged a little later.
        if "INVALID_PARTITIONS" in result.stderr:
            count_max = count // 2
        elif result.returncode:
            raise AssertionError(result.stderr)


def produce_to_all(broker: Broker, names: Sequence[str], partitions: int = 1) -> None:
    """Writes a reading of `plant/t` to each partition."""
    record = Record(b"plant/t", b"21.5", int(time.time() * 1000), (("mqtt.topic", b"plant/t"),))
    data = [{"index": index, "records": batch([record])} for index in range(partitions)]
    step = max(1, AT_ONCE // partitions)
    with Connection(broker.bootstrap) as connection:
        for first in range(0, len(names), step):
            topics = [{"name": name, "partition_data": data} for name in names[first:][:step]]
            response = connection.ask(
                "Produce", 9, transactional_id=None, acks=-1, timeout_ms=60_000, topic_data=topics
            )
            codes = {p.error_code for t in response.responses for p in t.partition_responses}
            if codes != {0}:
                raise AssertionError(f"unexpected errors: {codes}")


def retain(broker: Broker, topics: Sequence[str], payload: str = "21.5") -> int:
    """Returns how many of these retained messages were accepted."""
    client = Client5(broker.mqtt_port, "retainer", timeout=60)
    try:
        return int(retain_all(client, [(topic, payload) for topic in topics]).count(0))
    finally:
        client.close()


def connect_devices(
    broker: Broker,
    names: Sequence[str],
    filters: Iterable[str] = ("cmd/{}",),
    at_once: int = AT_ONCE,
    **options: object,
) -> dict[str, Client]:
    """The MQTT clients that were accepted with all their filters, in which `{}` is their name."""
    accepted, filters = {}, list(filters)
    for first in range(0, len(names), at_once):
        clients = {}
        for name in names[first:][:at_once]:
            client = clients[name] = Client(broker.mqtt_port, connect=False)
            requests = b"".join(string(text.format(name)) + b"\1" for text in filters)
            with contextlib.suppress(Closed):
                client.send(connect_packet(name, keep_alive=0, **options))
                client.send(packet(0x82, b"\0\1" + requests) if filters else b"")
        for name, client in clients.items():
            if _is_accepted(client, len(filters)):
                accepted[name] = client
            else:
                client.close()
    return accepted


def _is_accepted(client: Client, filter_count: int) -> bool:
    try:
        kind, _, body = client.receive()
        if (kind, body[1]) != (CONNACK, 0):
            return False
        messages = b""
        while filter_count and kind != SUBACK:
            kind, flags, body = client.receive()
            messages += packet(kind << 4 | flags, body) * (kind != SUBACK)
        # Those of a session that has resumed are still to be read.
        client.buffer = messages + client.buffer
    except Closed:
        return False
    return not filter_count or body[2:] == b"\1" * filter_count


def connect_programs(broker: Broker, count: int) -> list[socket.socket]:
    """The Kafka connections that were accepted. Each has asked for the API versions."""
    request = struct.pack(">ihhih", 10, 18, 0, 1, -1)
    return connect_raw((broker.host, broker.kafka_port), count, request)


def connect_raw(address: tuple[str, int], count: int, request: bytes) -> list[socket.socket]:
    """The connections that have got a response to `request`."""
    accepted = []
    for _ in range(count):
        link = socket.create_connection(address, 60)
        with contextlib.suppress(ConnectionError):
            link.sendall(request)
            if link.recv(4096):
                accepted.append(link)
                continue
        link.close()
    return accepted


def close_all(links: Iterable[Client | socket.socket]) -> None:
    """Closes them without a goodbye, as in an outage. A reset leaves no port in TIME_WAIT."""
    for link in links:
        stream = link.socket if isinstance(link, Client) else link
        with contextlib.suppress(OSError):
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        link.close()
