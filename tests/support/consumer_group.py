"""Members of KIP-848 groups as single requests. kafka-python has no schemas for these APIs."""

import struct
import uuid
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from .kafka import Connection
from .waiting import wait_until

HEARTBEAT, DESCRIBE = 68, 69
RETRIABLE = {14, 15, 16}
# Topic id and index.
Partitions = set[tuple[bytes, int]]


def _varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + _varint(value >> 7)


def _string(text: str | None) -> bytes:
    return b"\0" if text is None else _varint(len(text.encode()) + 1) + text.encode()


def _array[T](items: Iterable[T] | None, encode: Callable[[T], bytes]) -> bytes:
    if items is None:
        return b"\0"
    encoded = [encode(one) for one in items]
    return _varint(len(encoded) + 1) + b"".join(encoded)


def _partitions(owned: Partitions | None) -> bytes:
    def topic(topic_id: bytes) -> bytes:
        indexes = [index for one, index in owned or () if one == topic_id]
        return topic_id + _array(indexes, lambda index: struct.pack(">i", index)) + b"\0"

    return _array(None if owned is None else {topic_id for topic_id, _ in owned}, topic)


class _Reader:
    """Reads a flexible response, from its throttle time on."""

    def __init__(self, connection: Connection, key: int, version: int, body: bytes) -> None:
        header = struct.pack(">hhih", key, version, 0, 4) + b"wire\0"
        connection.send_frame(header + body + b"\0")
        self.rest: bytes = connection.receive_frame()
        assert self.rest is not None, "the connection was closed"
        self.take(9)

    def take(self, count: int) -> bytes:
        taken, self.rest = self.rest[:count], self.rest[count:]
        return taken

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size), "big", signed=True)

    def varint(self) -> int:
        byte = self.take(1)[0]
        return byte if byte < 0x80 else byte & 0x7F | self.varint() << 7

    def string(self) -> str | None:
        length = self.varint()
        return self.take(length - 1).decode() if length else None

    def array[T](self, read: Callable[[], T]) -> list[T]:
        return [read() for _ in range(self.varint() - 1)]

    def assignment(self, *, has_names: bool = False) -> Partitions:
        found: Partitions = set()
        for _ in range(self.varint() - 1):
            topic_id = self.take(16)
            if has_names:
                self.string()
            found |= {(topic_id, index) for index in self.array(lambda: self.number(4))}
            self.take(1)
        self.take(1)
        return found


class Member:
    """A member that revokes partitions when told to, and reports that in its next heartbeat.

    `subscription` has `topics`, `regex`, `assignor`, `instance` and `rebalance_ms`.
    """

    def __init__(self, connection: Connection, group: str, **subscription: Any) -> None:
        self.connection, self.group, self.subscription = connection, group, subscription
        self.id, self.epoch = uuid.uuid4().hex, 0
        self.assigned: Partitions = set()
        self.message: str | None = None

    def send(self, version: int = 1, **overrides: Any) -> int:
        """Sends one heartbeat with all fields, and returns its error code."""
        fields = {"epoch": self.epoch, "owned": self.assigned, **self.subscription, **overrides}
        body = _string(self.group) + _string(self.id) + struct.pack(">i", fields["epoch"])
        body += _string(fields.get("instance")) + _string(None)
        body += struct.pack(">i", fields.get("rebalance_ms", 60_000))
        body += _array(fields.get("topics"), _string)
        body += _string(fields.get("regex")) if version else b""
        body += _string(fields.get("assignor")) + _partitions(fields["owned"])
        response = _Reader(self.connection, HEARTBEAT, version, body)
        code, self.message, member_id = response.number(2), response.string(), response.string()
        if code == 0:
            self.id, self.epoch = member_id or self.id, response.number(4)
            response.number(4)
            if response.number(1) >= 0:
                self.assigned = response.assignment()
        return code

    def heartbeat(self, version: int = 1, **overrides: Any) -> int:
        """As `send`, once the coordinator is available."""

        def attempt() -> list[int]:
            return [code for code in [self.send(version, **overrides)] if code not in RETRIABLE]

        return wait_until(attempt, "the coordinator")[0]

    def indexes(self) -> list[int]:
        """The numbers of the assigned partitions."""
        return sorted(index for _, index in self.assigned)


def converge(count: int, *members: Member) -> None:
    """Sends heartbeats until the members share `count` partitions in one epoch."""

    def is_stable() -> bool:
        for member in members:
            assert member.heartbeat() == 0, member.message
            owned = [partition for one in members for partition in one.assigned]
            assert len(owned) == len(set(owned)), "a partition has two owners"
        return len({one.epoch for one in members}) == 1 and len(owned) == count

    wait_until(is_stable, f"{count} assigned partitions")


class Description(NamedTuple):
    """A group. `members` has the epoch, assignment and target of each member id."""

    code: int
    state: str | None
    epoch: int
    assignor: str | None
    members: dict[str | None, tuple[int, Partitions, Partitions]]


def describe(connection: Connection, group: str) -> Description:
    """The response to ConsumerGroupDescribe."""
    response = _Reader(connection, DESCRIBE, 0, _array([group], _string) + b"\0")
    assert response.varint() == 2
    code, _, _, state = response.number(2), *(response.string() for _ in range(3))
    epoch, _, assignor = response.number(4), response.number(4), response.string()
    members = {}
    for _ in range(response.varint() - 1):
        member_id, _, _ = (response.string() for _ in range(3))
        member_epoch = response.number(4)
        _ = response.string(), response.string(), response.array(response.string), response.string()
        assigned, target = (response.assignment(has_names=True) for _ in range(2))
        members[member_id] = (member_epoch, assigned, target)
        response.take(1)
    return Description(code, state, epoch, assignor, members)
