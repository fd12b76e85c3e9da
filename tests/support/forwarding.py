"""A bridge that forwards, and a broker on loopback with the limits of a cloud service."""

import contextlib
import json
import socket
import struct
import threading
import time
from collections.abc import Callable
from typing import Any, NamedTuple, Self

from support.mqtt_client import PINGREQ, PUBLISH, Client, Closed, packet

from .broker import Broker
from .waiting import wait_until

CONNECT = 1


class Arrival(NamedTuple):
    """A message that the broker has accepted."""

    topic: str
    payload: bytes
    is_retained: bool


class Limits(NamedTuple):
    """Above a rate a message is dropped without a PUBACK; any other violation disconnects."""

    payload_bytes: int = 1 << 28
    topic_bytes: int = 65535
    slashes: int = 65535
    messages_per_second: int = 1 << 30
    bytes_per_second: int = 1 << 40
    connect_interval: float = 0
    takes_retained: bool = True
    # In MQTT 5, an earlier retained message of a topic gets the reason code "quota exceeded".
    retained_interval: float = 0
    # That reason code comes in a DISCONNECT instead of a PUBACK.
    disconnects_at_quota: bool = False
    # Announced in MQTT 5. No session is ever present.
    session_expiry_seconds: int | None = None


AWS_IOT = Limits(128 << 10, 256, 7, 100, 512 << 10, connect_interval=1)
EVENT_GRID = Limits(512 << 10, 256, 65535, 1000, 1 << 20, connect_interval=1, takes_retained=False)


class LimitedBroker:
    """Takes publishes with QoS 1 and records them. It has no subscriptions.

    With `speaks_5`, a denied topic gets a reason code instead of a closed connection.
    """

    def __init__(self, limits: Limits | None = None, speaks_5: bool = False) -> None:
        self.limits = limits or Limits()
        self.is_allowed: Callable[[str], bool] = lambda _topic: True
        self.is_up, self.speaks_5 = True, speaks_5
        self.arrivals: list[Arrival] = []
        self.throttled = 0
        self.connections = 0
        self.levels: list[int] = []
        self._retained_at: dict[bytes, float] = {}
        self._connected_at = float("-inf")
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def first_copies(self) -> list[bytes]:
        """The payloads in the order of their first arrival."""
        return list(dict.fromkeys(one.payload for one in list(self.arrivals)))

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        # Only its framing is used.
        peer = Client.__new__(Client)
        peer.socket, peer.buffer = connection, b""
        recent: list[tuple[float, int]] = []
        is_5 = False
        with connection, contextlib.suppress(Closed):
            while True:
                kind, flags, body = peer.receive()
                if not self.is_up:
                    return
                if kind == CONNECT:
                    self.levels.append(body[6])
                    is_5 = body[6] == 5 and self.speaks_5
                    if body[6] != 4 and not is_5:
                        peer.send(packet(0x20, b"\0\1"))
                        return
                    if time.monotonic() < self._connected_at + self.limits.connect_interval:
                        return
                    self._connected_at = time.monotonic()
                    self.connections += 1
                    peer.send(self._connack(is_5))
                elif kind == PINGREQ:
                    peer.send(packet(0xD0, b""))
                elif (kind, flags >> 1 & 3) != (PUBLISH, 1) or not self._take(
                    peer, bool(flags & 1), body, recent, is_5
                ):
                    return

    def _connack(self, is_5: bool) -> bytes:
        seconds = self.limits.session_expiry_seconds
        if is_5 and seconds is not None:
            return packet(0x20, b"\0\0\5\x11" + struct.pack(">I", seconds))
        return packet(0x20, bytes(2 + is_5))

    def _is_within_quota(self, topic: bytes) -> bool:
        last = self._retained_at.get(topic, float("-inf"))
        if time.monotonic() < last + self.limits.retained_interval:
            return False
        self._retained_at[topic] = time.monotonic()
        return True

    def _take(
        self,
        peer: Client,
        is_retained: bool,
        body: bytes,
        recent: list[tuple[float, int]],
        is_5: bool,
    ) -> bool:
        limits, end = self.limits, 2 + struct.unpack(">H", body[:2])[0]
        topic, packet_id, payload = body[2:end], body[end : end + 2], body[end + 2 :]
        if is_5:
            payload = payload[1 + payload[0] :]
            if not self.is_allowed(topic.decode()):
                peer.send(packet(0x40, packet_id + b"\x87"))
                return True
            if is_retained and not self._is_within_quota(topic):
                if limits.disconnects_at_quota:
                    peer.send(packet(0xE0, b"\x97"))
                    # Unread packets would reset the connection before the DISCONNECT is read.
                    while True:
                        peer.receive()
                peer.send(packet(0x40, packet_id + b"\x97"))
                return True
        if (
            len(payload) > limits.payload_bytes
            or len(topic) > limits.topic_bytes
            or topic.count(b"/") > limits.slashes
            or (is_retained and not limits.takes_retained)
            or not self.is_allowed(topic.decode())
        ):
            return False
        # Over five seconds, so that a pause of this thread does not look like a burst.
        now, seconds = time.monotonic(), 5
        recent[:] = [one for one in recent[-seconds * 1000 :] if one[0] > now - seconds]
        if (
            len(recent) >= seconds * limits.messages_per_second
            or sum(size for _, size in recent) >= seconds * limits.bytes_per_second
        ):
            self.throttled += 1
            return True
        if limits != Limits():
            recent.append((now, len(payload)))
        self.arrivals.append(Arrival(topic.decode(), payload, is_retained))
        peer.send(packet(0x40, packet_id))
        return True


def bridge_table(port: int, **keys: object) -> str:
    """A bridge `cloud` that forwards `plant/#`. Its keys are bare, as in the manual."""
    values = {"name": "cloud", "address": f"mqtt://127.0.0.1:{port}", "forward": ["plant/#"]}
    lines = [f"{key} = {json.dumps(value)}\n" for key, value in (values | keys).items()]
    return "[[mqtt.bridge]]\n" + "".join(lines)


def numbered(first: int, end: int, topic: str = "plant/a") -> list[tuple[str, bytes]]:
    """Messages whose payloads are these numbers."""
    return [(topic, b"%d" % number) for number in range(first, end)]


def retained_values(port: int, topic_filter: str = "#") -> dict[str, bytes]:
    """The retained messages that a new subscriber gets, by topic."""
    client, values = Client(port, "retained-reader"), {}
    client.subscribe(1, (topic_filter, 1))
    with contextlib.suppress(TimeoutError):
        while True:
            topic, payload, _, is_retained, _ = client.message(1)
            if is_retained:
                values[topic] = payload
    client.disconnect()
    return values


def forwarding(broker: Broker) -> Any:
    """What the status says of the first bridge's forwarding."""
    return broker.admin_json("/mqtt")["bridges"][0]["forward"]


def wait_for_counts(broker: Broker, **counts: int) -> None:
    """Waits until the status has these values."""
    wait_until(lambda: counts.items() <= forwarding(broker).items(), f"the counts {counts}")
