"""The record of a run.

All times are seconds on the clock of one event loop. A packet is recorded before it is sent and
after it is received, so a delay in the test can hide an order, but never invent one.
"""

import enum
import math
import time
from dataclasses import dataclass, field

NEVER = math.inf


@dataclass(eq=False)
class Connection:
    """A connection that the broker accepted. Those with the same `client` share a session."""

    client: str
    is_persistent: bool = False
    # When the broker closed it without being asked to.
    lost: float = NEVER
    # Before its CONNECT was sent.
    opened: float = 0
    # After its client closed it.
    closed: float = NEVER


@dataclass(eq=False, kw_only=True)
class Operation:
    """A request that takes effect at one point after `sent`."""

    connection: Connection
    sent: float = NEVER
    # Equal for operations that were sent in one write.
    write: float = NEVER
    # The time of PUBACK, PUBCOMP, SUBACK or the Produce response.
    acknowledged: float = NEVER


@dataclass(eq=False, kw_only=True)
class Message(Operation):
    """A PUBLISH or a Kafka record. Its payload is unique."""

    payload: str
    topic: str
    qos: int = 0
    retain: bool = False
    # Set for a record of a Kafka producer. The topic has one partition.
    kafka_topic: str | None = None
    has_topic_header: bool = False
    # Its publish rule has `retain=true`. A later value of its topic may arrive in its place.
    is_desired: bool = False
    # It was sent again on a later connection, and so may take effect twice.
    is_resent: bool = False
    # A disk fault was kept up until this message had arrived or its publisher was disconnected.
    is_urgent: bool = False

    @property
    def stream(self) -> tuple[str, str, int]:
        """Messages of one stream reach a subscriber in order, with every broker."""
        return self.connection.client, self.kafka_topic or self.topic, self.qos

    def __str__(self) -> str:
        return f"{self.payload!r} ({self.topic}, QoS {self.qos}, sent at {self.sent:.4f})"


@dataclass(eq=False, kw_only=True)
class Subscription(Operation):
    """A topic, or a prefix and `#`. The filters of one session must not overlap."""

    filter: str
    qos: int = 1
    # A broker with one event loop has read the SUBSCRIBE by this time.
    read: float = NEVER

    def matches(self, topic: str) -> bool:
        if self.filter.endswith("#"):
            return f"{topic}/".startswith(self.filter[:-1])
        return topic == self.filter

    def __str__(self) -> str:
        return f"{self.connection.client} (subscribed to {self.filter} at {self.sent:.4f})"


@dataclass(eq=False)
class Delivery:
    """A PUBLISH from the broker."""

    connection: Connection
    topic: str
    payload: str
    received: float
    is_retained: bool = False
    # The time of a PINGRESP which proves that the broker has read the PUBACK or PUBCOMP.
    confirmed: float = NEVER
    # It has QoS 1, and the client has not acknowledged it.
    is_withheld: bool = False


class FaultKind(enum.Enum):
    STALLED_DISK = enum.auto()
    FULL_DISK = enum.auto()
    PLANNED_STOP = enum.auto()


@dataclass
class Fault:
    """It may have effects from `began` to `recovered`, and is certain between the other times."""

    kind: FaultKind
    began: float
    injected: float = NEVER
    removed: float = NEVER
    recovered: float = NEVER


@dataclass
class History:
    """Each collection is in the order of time."""

    connections: list[Connection] = field(default_factory=list)
    # By payload.
    messages: dict[str, Message] = field(default_factory=dict)
    subscriptions: list[Subscription] = field(default_factory=list)
    deliveries: list[Delivery] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    # What clients waited for in vain.
    timeouts: list[str] = field(default_factory=list)
    _origin: float = field(default_factory=time.monotonic)
    _latest: float = 0

    def now(self) -> float:
        """A time that is later than all earlier results."""
        self._latest = max(time.monotonic() - self._origin, self._latest + 1e-9)
        return self._latest

    def record_write(self, *operations: Message | Subscription) -> None:
        """Records operations that are about to be sent together."""
        write = self.now()
        for operation in operations:
            operation.write, operation.sent = write, self.now()
            if isinstance(operation, Message):
                self.messages[operation.payload] = operation
            else:
                self.subscriptions.append(operation)

    def faults_between(self, start: float, end: float) -> set[FaultKind]:
        return {one.kind for one in self.faults if one.began <= end and start <= one.recovered}

    def subscriptions_during_commits(self, seconds: float) -> int:
        """How many were sent while a matching message was `seconds` or more from its PUBACK."""
        stored = [one for one in self.messages.values() if one.acknowledged < NEVER]
        return sum(
            any(
                message.sent < subscription.sent < message.acknowledged - seconds
                and subscription.matches(message.topic)
                for message in stored
            )
            for subscription in self.subscriptions
        )

    def timeline(self) -> str:
        """One line for each event, to investigate a violation."""
        events = [(one.began, str(one)) for one in self.faults]
        events += [(one.lost, f"{one.client} is disconnected") for one in self.connections]
        for message in self.messages.values():
            events.append((message.sent, f"{'retain' if message.retain else 'publish'} {message}"))
            events.append((message.acknowledged, f"acknowledged {message}"))
        for subscription in self.subscriptions:
            events.append((subscription.sent, f"subscribe {subscription}"))
            events.append((subscription.acknowledged, f"acknowledged {subscription}"))
        for delivery in self.deliveries:
            client, what = delivery.connection.client, f"{delivery.payload!r} ({delivery.topic})"
            verb = "gets retained" if delivery.is_retained else "gets"
            events.append((delivery.received, f"{client} {verb} {what}"))
            events.append((delivery.confirmed, f"{client} has acknowledged {what}"))
        return "".join(f"{at:9.4f} {text}\n" for at, text in sorted(events) if at < NEVER)
