"""Changing the MQTT rules of a broker, and reading what a session then gets."""

import collections
import signal
from collections.abc import Iterable
from typing import Any

from support.mqtt_client import Client

from .broker import Broker
from .site_settings import reloadable
from .waiting import wait_until

IN_FORCE = "the MQTT rules are in force"


class Gateway(Broker):
    """A broker that reloads on SIGHUP."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        reloadable(self)


def hang_up(broker: Broker) -> None:
    """Writes the broker's settings and has it reload them."""
    assert broker.process is not None
    broker.write_config()
    broker.process.send_signal(signal.SIGHUP)


def change(broker: Broker, settings: dict[str, object], how: str = "reload") -> None:
    """Puts other rules in force on the home, by `reload` or `restart`. It must have a topic."""
    before = broker.log().count(IN_FORCE)
    broker.settings |= settings
    if how == "reload":
        hang_up(broker)
    else:
        broker.stop()
        broker.start()
    wait_until(lambda: broker.log().count(IN_FORCE) > before, "the new rules")


def session(broker: Broker, name: str, topic_filter: str | None = None) -> Client:
    """Starts a persistent session with a filter, or resumes it without one."""
    client = Client(broker.mqtt_port, name, clean=False, keep_alive=0)
    if topic_filter is None:
        assert client.session_present
    else:
        assert client.subscribe(1, (topic_filter, 1)) == [1]
    return client


def receive(client: Client, count: int) -> list[tuple[str, bytes]]:
    """The topics and payloads of the next messages."""
    return [client.message(30)[:2] for _ in range(count)]


def by_topic(messages: Iterable[tuple[Any, ...]]) -> dict[str, list[bytes]]:
    """The payloads of each MQTT topic, in their order."""
    grouped = collections.defaultdict(list)
    for topic, payload, *_ in messages:
        grouped[topic].append(payload)
    return grouped


def valves(first: int, count: int) -> list[tuple[str, bytes]]:
    """Numbered messages on five MQTT topics."""
    return [(f"plant/{number % 5}", b"%d" % number) for number in range(first, first + count)]


def findings(broker: Broker, name: str) -> list[str]:
    """The warnings of one check of `sluice status`."""
    checks = broker.admin_json("/status")["checks"]
    return [one["detail"] for one in checks if one["name"] == name and one["status"] != "ok"]
