"""Clients for the tests of live delivery, and a disk that stalls."""

import contextlib
from collections.abc import Iterator
from typing import Any

from . import cluster_mqtt
from .broker import Broker
from .mqtt5_client import Client5
from .mqtt_client import PUBACK, Client

RULES = {"mqtt.rules": "plant/+/# -> plant.{1} header.area={1}"}
SHARDS = {"shards": 3, "memory": "400M"}
# Messages wait long for their flush.
SLOW = {"storage.flash": "on", "storage.commit.interval.ms": 200}
REDACTION = """
[[transform]]
name = "private"
builtin = "redact"
on = "ingest"
input.topic = "plant.private"
var.FIELDS = "operator"
"""


def subscriber(
    broker: Broker, topic_filter: str, qos: int = 0, client_id: str = "", **options: Any
) -> Client5:
    """A client with one subscription."""
    client = Client5(broker.mqtt_port, client_id, **options)
    assert client.subscribe(1, (topic_filter, qos)) == [qos]
    return client


def publisher(broker: Broker, *topics: str) -> Client:
    """A client that has stored a message in each topic."""
    client = cluster_mqtt.connect(broker)
    for topic in topics:
        store(client, topic, "{}")
    return client


def store(client: Client, topic: str, payload: str) -> None:
    """Publishes, and waits for the commit."""
    client.publish(topic, payload, 1, 1)
    client.expect(PUBACK, 1)


def payloads(client: Client, count: int) -> list[str]:
    """Those of the next messages."""
    return [client.message()[1].decode() for _ in range(count)]


def not_stored(broker: Broker) -> int:
    """The QoS 0 messages that the log could not take."""
    return broker.admin_json("/mqtt")["publishes_not_stored"]


@contextlib.contextmanager
def stalled(*brokers: Any) -> Iterator[None]:
    """No write of a journal returns. Each shard may commit and prepare a file at the same time."""
    for broker in brokers * 20:
        broker.disk.tell("hold write once journal/")
    try:
        yield
    finally:
        for broker in brokers:
            broker.disk.tell("heal")
            broker.disk.tell("release")
