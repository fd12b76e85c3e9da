"""The output of `sluice mqtt topics`, and sensors that appear in it."""

import json
from collections.abc import Iterable
from typing import Any

from support.mqtt_client import PUBACK, Client, publish_packet

from .broker import Broker


def sensor(
    broker: Broker, client_id: str, messages: Iterable[tuple[str, str]], **options: Any
) -> Any:
    """A connected client whose messages, each a topic and a payload, are stored."""
    client = Client(broker.mqtt_port, client_id, **options)
    packets = [publish_packet(*one, 1, number) for number, one in enumerate(messages, 1)]
    for first in range(0, len(packets), 500):
        client.send(b"".join(packets[first : first + 500]))
        for number in range(first, min(first + 500, len(packets))):
            client.expect(PUBACK, number + 1)
    return client


def report(broker: Broker, *arguments: object) -> Any:
    """The JSON of the command."""
    return json.loads(broker.cli("mqtt", "topics", "--output", "json", *arguments).stdout)


def values(broker: Broker, *arguments: object) -> dict[str, str | None]:
    """The last value of each topic, in the order of the list."""
    return {row["topic"]: row["value"] for row in report(broker, *arguments)["topics"]}


def departures(broker: Broker) -> dict[str, str]:
    """Why each offline client has left."""
    return {row["client_id"]: row["reason"] for row in report(broker)["offline"]["clients"]}
