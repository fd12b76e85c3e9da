"""Seeded scripts for several MQTT clients, which any broker can be given."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field

TREES = ("plant", "cmd", "shed")
LEAVES = ("", "/", "/a", "/b", "/a/telemetry", "/a/b/telemetry", "/b/a/telemetry", "/ü x", "/shut")
FILTERS = ("/#", "/#", "/#", "/+", "/a/#", "/+/+/telemetry", "/a")
# Protocol levels by client id. The names with `far` connect to a Mosquitto that bridges in.
LEVELS = {"old": 3, "panel": 4, "meter": 4, "flow": 5, "hub": 5, "far1": 4, "far2": 5}
NO_LOCAL = 4
RETAIN_AS_PUBLISHED = 8
PROPERTIES = (
    {},
    {},
    {"content_type": "text/plain", "payload_format": 1},
    {"response_topic": "cmd/a", "correlation_data": b"\0\xff"},
    {"user_property": [("k", "2"), ("a", ""), ("k", "1")]},
)


@dataclass
class Message:
    topic: str
    payload: bytes = field(repr=False)
    qos: int
    retain: bool
    properties: dict


@dataclass
class Subscribe:
    """Filters with their option bytes. `then` is published without waiting for the SUBACK."""

    filters: list[tuple[str, int]]
    identifier: int | None = None
    then: Message | None = None


@dataclass
class Connect:
    """Takes the session over if the client is connected. `subscribe` follows the CONNACK."""

    is_clean: bool = True
    will: Message | None = None
    subscribe: Subscribe | None = None


@dataclass
class Unsubscribe:
    filter: str


@dataclass
class Publish:
    """Sent in one write."""

    messages: list[Message]


@dataclass
class Leave:
    sends_disconnect: bool


Action = Connect | Subscribe | Unsubscribe | Publish | Leave
Step = tuple[str, Action]


class ScriptWriter:
    """Avoids the cases in which Sluice differs from Mosquitto on purpose.

    A client has one filter for each tree, which keeps its flags, and its QoS while a backlog may
    wait. One with No Local asks for no retained messages. A burst with QoS 2 has no other level,
    also after the bridge.
    """

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.connected: set[str] = set()
        self.filters: dict[tuple[str, str], tuple[str, int]] = {}
        self.qos: dict[tuple[str, str], int] = {}
        self.message_count = 0

    def steps(self, count: int) -> list[Step]:
        names = self.random.choices(list(LEVELS), k=count)
        return [(name, self._action(name)) for name in names]

    def _action(self, name: str) -> Action:
        if name not in self.connected:
            return self._connect(name)
        kinds = [self._publish, self._subscribe, self._leave, self._unsubscribe, self._connect]
        [kind] = self.random.choices(kinds, [9, 4, 4, 1, 1])
        return kind(name)

    def _chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def _message(self, qos: int, trees: Sequence[str] = TREES) -> Message:
        self.message_count += 1
        [size] = self.random.choices([1, 1500, 80_000], [90, 9, 1])
        payload = b"" if self._chance(0.08) else str(self.message_count).encode().ljust(size)
        topic = self.random.choice(trees) + self.random.choice(LEAVES)
        return Message(topic, payload, qos, self._chance(0.3), self.random.choice(PROPERTIES))

    def _connect(self, name: str) -> Connect:
        is_takeover = name in self.connected
        will = self._message(self.random.randrange(3)) if self._chance(0.6) else None
        subscribe = self._subscribe(name) if self._chance(0.7) and not is_takeover else None
        self.connected.add(name)
        return Connect(self._chance(0.35) or is_takeover, will, subscribe)

    def _subscribe(self, name: str) -> Subscribe:
        filters = []
        for tree in self.random.sample(TREES, self.random.randint(1, 3)):
            flags = NO_LOCAL * self._chance(0.2) | RETAIN_AS_PUBLISHED * self._chance(0.4)
            new_filter = (tree + self.random.choice(FILTERS), flags)
            text, flags = self.filters.setdefault((name, tree), new_filter)
            if name in self.connected or (name, tree) not in self.qos:
                self.qos[name, tree] = self.random.randrange(3)
            options = self.qos[name, tree]
            if LEVELS[name] == 5:
                retain_handling = 2 if flags & NO_LOCAL else self.random.choice([0, 0, 1, 2])
                options |= flags | retain_handling << 4
            filters.append((text, options))
        then = self._message(self.random.randrange(2)) if self._chance(0.4) else None
        return Subscribe(filters, 300 if name == "flow" else None, then)

    def _unsubscribe(self, name: str) -> Unsubscribe:
        text, _ = self.filters.pop((name, self.random.choice(TREES)), ("unknown", 0))
        return Unsubscribe(text)

    def _publish(self, _name: str) -> Publish:
        levels = self.random.choice([[0], [1], [2], [0, 1]])
        count = self.random.choice([1, 1, 3, 8, 40])
        trees = self.random.choice([["plant", "cmd"], ["shed"]]) if levels == [2] else TREES
        return Publish([self._message(self.random.choice(levels), trees) for _ in range(count)])

    def _leave(self, name: str) -> Leave:
        self.connected.remove(name)
        return Leave(self._chance(0.4))
