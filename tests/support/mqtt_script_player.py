"""Plays a script of `mqtt_scripts` against a broker, and records what each client sees."""

import select
import socket
import struct
import time
from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

from support import mqtt_client as wire
from support.mqtt5_client import properties, take_properties, take_string
from support.mqtt_client import packet, string
from support.mqtt_scripts import (
    LEVELS,
    Action,
    Connect,
    Leave,
    Message,
    Publish,
    Subscribe,
    Unsubscribe,
)

PATIENCE_SECONDS = 30
MARKER_TOPIC = "shed-marker"


class Delivery(NamedTuple):
    topic: str
    payload: bytes
    size: int
    qos: int
    retain: bool
    is_duplicate: bool
    properties: dict


class Seen(NamedTuple):
    """Both lists are in the order of arrival. A response is its packet type and reason codes."""

    responses: list[tuple[int, bytes]]
    deliveries: list[Delivery]


class ScriptClient(wire.Client):
    """A connection of any protocol level that acknowledges all it gets."""

    def __init__(self, port: int, name: str, seen: dict[str, Seen]) -> None:
        super().__init__(port, connect=False)
        self.name = name
        self.level = LEVELS.get(name, 4)
        self.seen = seen
        self.is_open = True
        self.awaited_count = 0
        self.packet_id = 0
        self.marker = b""

    def fileno(self) -> int:
        return self.socket.fileno()

    def perform(self, action: Action) -> None:
        match action:
            case Connect():
                self.send(self._connect_packet(action))
            case Publish(messages):
                self.send(b"".join(map(self._publish_packet, messages)))
            case Subscribe(filters, identifier, then):
                named = {"subscription_identifier": identifier} if identifier else {}
                body = self._request_id() + self._properties(named)
                body += b"".join(string(text) + bytes([options]) for text, options in filters)
                self.send(packet(0x82, body) + (self._publish_packet(then) if then else b""))
            case Unsubscribe(text):
                self.send(packet(0xA2, self._request_id() + self._properties({}) + string(text)))
            case Leave(sends_disconnect):
                # The response is the end of the connection.
                self.awaited_count += 1
                if sends_disconnect:
                    self.send(packet(0xE0, b""))
                else:
                    self.socket.shutdown(socket.SHUT_WR)

    def ping(self) -> None:
        self.awaited_count += 1
        super().ping()

    def handle_readable(self) -> None:
        try:
            self.read_more()
            while found := self._split():
                self._handle_packet(*found)
        except wire.Closed:
            self.is_open = False
            self.close()

    def _properties(self, named: dict) -> bytes:
        return properties(**named) if self.level == 5 else b""

    def _request_id(self) -> bytes:
        self.awaited_count += 1
        self.packet_id += 1
        return struct.pack(">H", self.packet_id)

    def _connect_packet(self, connect: Connect) -> bytes:
        self.awaited_count += 1
        flags = connect.is_clean << 1
        tail = self._properties({} if connect.is_clean else {"session_expiry": 3600})
        tail += string(self.name)
        if will := connect.will:
            flags |= 4 | will.qos << 3 | will.retain << 5
            tail += self._properties(will.properties)
            tail += string(will.topic) + string(will.payload[:2000])
        protocol = string("MQIsdp" if self.level == 3 else "MQTT")
        return packet(0x10, protocol + struct.pack(">BBH", self.level, flags, 600) + tail)

    def _publish_packet(self, message: Message) -> bytes:
        body = string(message.topic) + (self._request_id() if message.qos else b"")
        body += self._properties(message.properties) + message.payload
        return packet(0x30 | message.qos << 1 | message.retain, body)

    def _handle_packet(self, kind: int, flags: int, body: bytes) -> None:
        if kind == wire.PUBLISH:
            self._handle_publish(flags, body)
        elif kind == wire.PUBREC and body[2:3] < b"\x80":
            self.send(packet(0x62, body[:2]))
        elif kind == wire.PUBREL:
            self.awaited_count -= 1
            self.send(packet(0x70, body[:2]))
        elif kind == wire.PINGRESP:
            self.awaited_count -= 1
        elif kind != wire.DISCONNECT:
            self.awaited_count -= 1
            self.seen[self.name].responses.append((kind, self._codes(kind, body)))

    def _codes(self, kind: int, body: bytes) -> bytes:
        if kind == wire.CONNACK:
            # MQTT 3.1 has no Session Present flag.
            return body[1:2] if self.level == 3 else body[:2]
        if kind in (wire.SUBACK, wire.UNSUBACK):
            return take_properties(body[2:])[1] if self.level == 5 else body[2:]
        return body[2:3] or b"\0"

    def _handle_publish(self, flags: int, body: bytes) -> None:
        topic, rest = take_string(body)
        qos = flags >> 1 & 3
        if qos:
            self.awaited_count += qos == 2
            self.send(packet(0x40 if qos == 1 else 0x50, rest[:2]))
            rest = rest[2:]
        named, payload = take_properties(rest) if self.level == 5 else ({}, rest)
        if topic.decode() == MARKER_TOPIC:
            self.marker = payload
            return
        content = (topic.decode(), payload.rstrip(), len(payload))
        delivery = Delivery(*content, qos, bool(flags & 1), bool(flags & 8), dict(named))
        self.seen[self.name].deliveries.append(delivery)


class Player:
    """The clients of one broker, and of the Mosquitto that bridges into it."""

    def __init__(self, port: int, far_port: int) -> None:
        self.port = port
        self.far_port = far_port
        self.seen: dict[str, Seen] = defaultdict(lambda: Seen([], []))
        self.clients: dict[str, ScriptClient] = {}
        self.marker_count = 0
        for name in ("observer", "far-observer"):
            self._perform(name, Connect(subscribe=Subscribe([("#", 2)])))
        for route in (("far-observer", "observer"), ("observer", "far-observer")):
            attempts = (self._pass_marker(*route, seconds=1) for _ in range(PATIENCE_SECONDS))
            assert any(attempts), "the bridge does not connect"
        self._ping_all()
        self.seen.clear()

    def play(self, name: str, action: Action, expected: dict[str, Seen]) -> dict[str, Seen]:
        """What the clients see of one step.

        Mosquitto has sent it all when it answers a PINGREQ. For another broker, `expected` says
        how many messages to wait for; any surplus shows at the latest in the next step.
        """
        self._perform(name, action)
        counts = {other: len(seen.deliveries) for other, seen in expected.items()}
        self._serve(lambda: all(len(self.seen[key].deliveries) >= counts[key] for key in counts))
        self._ping_all()
        assert self._pass_marker("far-observer", "observer"), "the bridge sends nothing"
        assert self._pass_marker("observer", "far-observer"), "the bridge gets nothing"
        self._ping_all()
        seen = dict(self.seen)
        self.seen.clear()
        return seen

    def close(self) -> None:
        for client in self.clients.values():
            client.close()

    def _perform(self, name: str, action: Action) -> None:
        earlier = self.clients.get(name)
        if isinstance(action, Connect):
            port = self.far_port if name.startswith("far") else self.port
            self.clients[name] = ScriptClient(port, name, self.seen)
        client = self.clients[name]
        assert client.is_open, f"the broker has disconnected {name}"
        client.perform(action)
        if isinstance(action, Connect) and action.subscribe:
            client.perform(action.subscribe)
        self._await_responses()
        if earlier not in (None, client) and earlier.is_open:
            earlier.ends(PATIENCE_SECONDS)
            earlier.close()

    def _pass_marker(self, sender: str, receiver: str, seconds: int = PATIENCE_SECONDS) -> bool:
        self.marker_count += 1
        marker = str(self.marker_count).encode()
        self._perform(sender, Publish([Message(MARKER_TOPIC, marker, 2, False, {})]))
        return self._serve(lambda: self.clients[receiver].marker == marker, seconds)

    def _open_clients(self) -> list[ScriptClient]:
        return [client for client in self.clients.values() if client.is_open]

    def _ping_all(self) -> None:
        for client in self._open_clients():
            client.ping()
        self._await_responses()

    def _await_responses(self) -> None:
        def waiting() -> list[str]:
            return [client.name for client in self._open_clients() if client.awaited_count]

        assert self._serve(lambda: not waiting()), f"no response for {waiting()}"

    def _serve(self, condition: Callable[[], bool], seconds: int = PATIENCE_SECONDS) -> bool:
        deadline = time.monotonic() + seconds
        while not condition() and time.monotonic() < deadline:
            for client in select.select(self._open_clients(), [], [], 0.1)[0]:
                client.handle_readable()
        return condition()
