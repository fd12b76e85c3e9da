"""Which operation provably took effect before which.

An operation precedes whatever was sent after a client saw its effect: its acknowledgement, or a
delivery. So a message precedes every reaction to it. The order on a connection gives the rest.
Operations that neither rule orders are concurrent, and the broker may choose.
"""

from collections import defaultdict
from dataclasses import dataclass

from .history import NEVER, Connection, FaultKind, History, Message, Operation, Subscription


@dataclass(frozen=True)
class Guarantees:
    """What differs between brokers and their configurations."""

    # Packets take effect when they are accepted, and QoS 0 does not depend on the disk.
    live_delivery: bool = True
    # The packets of all clients take effect in the order in which they are read.
    single_event_loop: bool = True


class Precedence:
    """The partial order of a history's operations."""

    def __init__(self, history: History, guarantees: Guarantees) -> None:
        self._history = history
        self._guarantees = guarantees
        self._messages: dict[Connection, list[Message]] = defaultdict(list)
        # The first time at which any client saw the effect of a message.
        self._seen: dict[Message, float] = {}
        self._faults: dict[Message, set[FaultKind]] = {}
        self._deferred: set[Message] = set()
        for message in history.messages.values():
            self._messages[message.connection].append(message)
            self._seen[message] = message.acknowledged
        for delivery in history.deliveries:
            if delivered := history.messages.get(delivery.payload):
                self._seen[delivered] = min(self._seen[delivered], delivery.received)
        for messages in self._messages.values():
            self._find_faults(messages)
            self._find_deferred(messages)

    def _find_faults(self, messages: list[Message]) -> None:
        # An acknowledgement also settles the connection's earlier QoS 0 messages to that topic.
        settled: dict[str, float] = defaultdict(lambda: NEVER)
        for message in reversed(messages):
            settled[message.topic] = end = min(settled[message.topic], message.acknowledged)
            self._faults[message] = self._history.faults_between(message.sent, end)

    def _find_deferred(self, messages: list[Message]) -> None:
        blocked_until = 0.0
        for message in messages:
            if message.qos == 2 or message.kafka_topic or (message.qos and self._faults[message]):
                blocked_until = max(blocked_until, message.acknowledged)
            if message.sent < blocked_until:
                self._deferred.add(message)

    def faults_of(self, message: Message) -> set[FaultKind]:
        """The faults that may have occurred before the message was stored."""
        return self._faults[message]

    def is_immediate(self, message: Message) -> bool:
        """Whether it takes effect on acceptance: it needs no commit, and waits behind none."""
        return self._guarantees.live_delivery and message not in self._deferred

    def may_be_dropped(self, message: Message) -> bool:
        """Whether the broker was free to discard it, or may never have read it."""
        if message.acknowledged < NEVER:
            return False
        faults = self._faults[message]
        if message.qos or FaultKind.PLANNED_STOP in faults:
            return True
        if faults and not self._guarantees.live_delivery:
            return True
        return message.connection.lost < NEVER and self._seen[message] == NEVER

    def precedes(self, message: Message, other: Operation) -> bool:
        """Whether a message took effect before another message or a subscription."""
        if message.is_resent or message.sent >= other.sent:
            return False
        if self._seen[message] < other.sent:
            return True
        if message.connection is not other.connection:
            return isinstance(other, Message) and self._precedes_on_next_connection(message, other)
        if isinstance(other, Message) and message.topic == other.topic:
            return message.qos == other.qos or message not in self._deferred
        return self.is_immediate(message)

    def _precedes_on_next_connection(self, message: Message, other: Message) -> bool:
        """What a client has sent before it closed takes effect, also if it is back at once."""
        return (
            self._guarantees.single_event_loop
            and message.stream == other.stream
            and message.connection.closed < other.connection.opened
            and not self._faults[message]
        )

    def follows_packet(self, message: Message, subscription: Subscription) -> bool:
        """Whether a message follows a SUBSCRIBE on its connection, or reacts to one that does.

        Earlier messages of the same write count too: packets that are read together precede any
        reaction to them.
        """
        if not self._guarantees.live_delivery:
            return False
        if message.connection is subscription.connection:
            return subscription.sent < message.sent
        return any(
            cause.write >= subscription.write and self._seen[cause] < message.sent
            for cause in self._messages[subscription.connection]
        )

    def is_read_later(self, message: Message, subscription: Subscription) -> bool:
        """Whether a message follows a SUBSCRIBE in the order of a single event loop."""
        has_order = self._guarantees.live_delivery and self._guarantees.single_event_loop
        return has_order and subscription.read < message.sent
