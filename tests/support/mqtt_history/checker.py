"""The rules that a history must satisfy.

Each subscription has one starting point, its cut. It gets the retained state from before the cut,
and every message after it.

No rule measures time. A message counts as missed only once a later message of its stream has
arrived, so actors end their streams with `Round.drain`.
"""

import enum
import itertools
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from .history import NEVER, Delivery, FaultKind, History, Message, Subscription
from .precedence import Guarantees, Precedence


class Kind(enum.Enum):
    MISSED_MESSAGE = "a message after the SUBACK or after a delivered message did not arrive"
    MISSED_REACTION = "a message that causally follows the SUBSCRIBE did not arrive"
    MISSED_LATER_PUBLISH = "a message that was read after the SUBSCRIBE did not arrive"
    MISSED_AFTER_RETAINED = "a message that is newer than the retained value did not arrive"
    MISSED_TOPIC_HEADER = "a Kafka record did not arrive under the topic in its header"
    MESSAGE_BEFORE_CUT = "a message from before the subscription arrived as a new one"
    RETAINED_BACKWARDS = "a retained value was followed by itself or by an older message"
    RETAINED_STALE = "the retained value is absent, or was replaced before the subscription"
    RETAINED_STALE_ON_FULL_DISK = "the retained value was replaced while the disk was full"
    DESIRED_REPLAYED = "a desired value arrived that was replaced while its device was offline"
    REORDERED = "messages of one publisher and QoS arrived out of order"
    DUPLICATE = "a message arrived twice on one connection"
    REPEATED_AFTER_RECONNECT = "an acknowledged delivery was repeated after a reconnect"
    REPEATED_AFTER_STOP = "an acknowledged delivery was repeated after a planned stop"
    ABANDONED_DELIVERY = "an unacknowledged delivery was not repeated when its session resumed"
    BLOCKED_BY_STALLED_DISK = "a QoS 0 message did not arrive while the disk stalled"
    BLOCKED_BY_FULL_DISK = "a QoS 0 message did not arrive while the disk was full"
    EARLY_ACKNOWLEDGEMENT = "a message was acknowledged before its commit"
    EARLY_DELIVERY = "a message that needs its commit was delivered before it"
    UNEXPECTED_DELIVERY = "nobody published this message, or the client did not subscribe to it"
    DISCONNECTED = "the broker closed a connection without a reason"
    NO_PROGRESS = "a client waited in vain"


class Violation(NamedTuple):
    kind: Kind
    detail: str

    def __str__(self) -> str:
        return f"{self.kind.name}: {self.kind.value}: {self.detail}"


def check(history: History, guarantees: Guarantees) -> list[Violation]:
    """All violations in a history."""
    order = Precedence(history, guarantees)
    violations = [Violation(Kind.NO_PROGRESS, what) for what in history.timeouts]
    violations += _check_connections(history)
    violations += _check_commits(history, guarantees)

    subscriptions = defaultdict(list)
    for subscription in history.subscriptions:
        subscriptions[subscription.connection.client].append(subscription)
    deliveries = defaultdict(list)
    for delivery in history.deliveries:
        client = delivery.connection.client
        if _is_expected(delivery, history.messages.get(delivery.payload), subscriptions[client]):
            deliveries[client].append(delivery)
        else:
            violations.append(Violation(Kind.UNEXPECTED_DELIVERY, str(delivery)))

    for of_session in deliveries.values():
        violations += _check_unacknowledged(history, of_session)
    for subscription in history.subscriptions:
        of_session = deliveries[subscription.connection.client]
        rules = _SubscriptionRules(history, order, subscription, of_session)
        violations += rules.check_start()
        violations += rules.check_retained_state()
        violations += rules.check_completeness()
        violations += rules.check_desired_values()
        violations += rules.check_order()
        violations += rules.check_repeats()
        if guarantees.live_delivery:
            violations += rules.check_urgent_messages()
    return violations


def _is_expected(
    delivery: Delivery, message: Message | None, subscriptions: list[Subscription]
) -> bool:
    if message is None or message.topic != delivery.topic:
        return False
    if delivery.is_retained and not message.retain:
        return False
    return any(one.matches(message.topic) and one.sent < delivery.received for one in subscriptions)


def _check_connections(history: History) -> Iterator[Violation]:
    for connection in history.connections:
        faults = history.faults_between(connection.lost, connection.lost)
        if connection.lost < NEVER and faults <= {FaultKind.STALLED_DISK}:
            yield Violation(Kind.DISCONNECTED, f"{connection.client} at {connection.lost:.4f}")


def _check_unacknowledged(history: History, deliveries: list[Delivery]) -> Iterator[Violation]:
    """They precede the new messages of the next connection, whatever its subscriptions are.

    That holds within a partition, so an actor that withholds PUBACKs must use only one.
    """
    for withheld in filter(lambda it: it.is_withheld and it.connection.is_persistent, deliveries):
        later = [it for it in deliveries if it.connection.opened > withheld.received]
        new = [it for it in later if history.messages[it.payload].sent > it.connection.opened]
        if not new or history.faults_between(withheld.received, new[0].received):
            continue
        if all(it.payload != withheld.payload for it in later):
            detail = f"{withheld.connection.client} had {history.messages[withheld.payload]}"
            yield Violation(Kind.ABANDONED_DELIVERY, detail)


def _check_commits(history: History, guarantees: Guarantees) -> Iterator[Violation]:
    """Nothing that is sent during a stall can be committed before its end."""
    for stall in history.faults:
        if stall.kind is not FaultKind.STALLED_DISK:
            continue
        # With live delivery, a value of any QoS joins the retained state when it is accepted.
        delivered = {
            delivery.payload
            for delivery in history.deliveries
            if delivery.received < stall.removed
            and not (delivery.is_retained and guarantees.live_delivery)
        }
        for message in history.messages.values():
            if message.sent < stall.injected:
                continue
            if message.acknowledged < stall.removed:
                yield Violation(Kind.EARLY_ACKNOWLEDGEMENT, str(message))
            needs_commit = message.qos == 2 or message.kafka_topic or not guarantees.live_delivery
            if needs_commit and message.payload in delivered:
                yield Violation(Kind.EARLY_DELIVERY, str(message))


class _SubscriptionRules:
    """Checks the deliveries of one subscription, over all connections of its session."""

    def __init__(
        self,
        history: History,
        order: Precedence,
        subscription: Subscription,
        session_deliveries: list[Delivery],
    ) -> None:
        self.history = history
        self.order = order
        self.subscription = subscription
        self.matching = [m for m in history.messages.values() if subscription.matches(m.topic)]
        # The retained state that it got, by topic.
        self.snapshot: dict[str, Message] = {}
        # Its other deliveries, in the order of each message's first arrival.
        self.arrived: dict[Message, list[Delivery]] = {}
        # Both together.
        self.sequence: list[Message] = []
        # The last message of each stream that the session got, through any of its filters.
        self.stream_ends: dict[tuple[str, str, int], Message] = {}
        for delivery in session_deliveries:
            message = history.messages[delivery.payload]
            if not delivery.is_retained:
                self.stream_ends[message.stream] = message
            if not subscription.matches(message.topic):
                continue
            if message not in self.sequence:
                self.sequence.append(message)
            if delivery.is_retained:
                self.snapshot[message.topic] = message
            else:
                self.arrived.setdefault(message, []).append(delivery)

    def _violation(self, kind: Kind, detail: str) -> Violation:
        return Violation(kind, f"{self.subscription} {detail}")

    def _precedes_at_cut(self, first: Message, second: Message) -> bool:
        """Messages that come from the log have no common cut across partitions."""
        are_immediate = self.order.is_immediate(first) and self.order.is_immediate(second)
        return (first.topic == second.topic or are_immediate) and self.order.precedes(first, second)

    def check_start(self) -> Iterator[Violation]:
        """Nothing from before the cut arrives as a new message."""
        for message in self.arrived:
            if self.order.precedes(message, self.subscription):
                yield self._violation(Kind.MESSAGE_BEFORE_CUT, f"got {message}")
            for value in self.snapshot.values():
                is_repeat = message is value and not (message.is_resent or message.is_desired)
                if is_repeat or self._precedes_at_cut(message, value):
                    detail = f"got the retained {value}, and also {message}"
                    yield self._violation(Kind.RETAINED_BACKWARDS, detail)

    def check_retained_state(self) -> Iterator[Violation]:
        """No retained value has a successor before the cut."""
        for message in self.matching:
            if not message.retain or self.order.may_be_dropped(message):
                continue
            if message in self.arrived or not self._is_before_cut(message):
                continue
            value = self.snapshot.get(message.topic)
            if value is None:
                # Retained values come first, so any other delivery shows that there are no more.
                if self.arrived and not self._may_be_cleared(message):
                    yield self._violation(Kind.RETAINED_STALE, f"got nothing for {message}")
            elif self.order.precedes(value, message):
                was_full = FaultKind.FULL_DISK in self.order.faults_of(message)
                kind = Kind.RETAINED_STALE_ON_FULL_DISK if was_full else Kind.RETAINED_STALE
                yield self._violation(kind, f"got {value} instead of {message}")

    def _is_before_cut(self, message: Message) -> bool:
        return self.order.precedes(message, self.subscription) or any(
            self._precedes_at_cut(message, value) for value in self.snapshot.values()
        )

    def _may_be_cleared(self, message: Message) -> bool:
        """A broker that cannot store a retained value may leave the topic without one."""
        return any(
            other.retain
            and other.topic == message.topic
            and other.acknowledged > self.subscription.sent
            and FaultKind.FULL_DISK in self.order.faults_of(other)
            and not self.order.precedes(other, message)
            for other in self.matching
        )

    def check_completeness(self) -> Iterator[Violation]:
        """Every message after the cut arrives."""
        for message in self.matching:
            if message in self.arrived or self.order.may_be_dropped(message):
                continue
            if message.is_desired and self._has_same_or_later_value(message):
                continue
            is_queued_offline = message.qos and self.subscription.qos
            if self.subscription.connection.is_persistent and not is_queued_offline:
                continue
            last = self.stream_ends.get(message.stream)
            if last and self.order.precedes(message, last) and (kind := self._if_missed(message)):
                yield self._violation(kind, f"missed {message}")

    def _has_same_or_later_value(self, message: Message) -> bool:
        return any(it.topic == message.topic and it.sent >= message.sent for it in self.sequence)

    def check_desired_values(self) -> Iterator[Violation]:
        """A value that was replaced before a connection began does not arrive on it."""
        for message, deliveries in self.arrived.items():
            opened = deliveries[-1].connection.opened
            for later in self.matching if message.is_desired else []:
                is_successor = later.topic == message.topic and message.sent < later.sent
                if is_successor and later.acknowledged < opened:
                    yield self._violation(Kind.DESIRED_REPLAYED, f"got {message}")

    def _if_missed(self, message: Message) -> Kind | None:
        """Names the evidence that a message is after the cut. None if there is no evidence."""
        if self.subscription.acknowledged < message.sent:
            return Kind.MISSED_TOPIC_HEADER if message.has_topic_header else Kind.MISSED_MESSAGE
        if self.order.follows_packet(message, self.subscription):
            return Kind.MISSED_REACTION
        if self.order.is_read_later(message, self.subscription):
            return Kind.MISSED_LATER_PUBLISH
        value = self.snapshot.get(message.topic)
        if value and message.retain and self.order.precedes(value, message):
            # Otherwise the retained value is at fault.
            return None if self._is_before_cut(message) else Kind.MISSED_AFTER_RETAINED
        if any(self._precedes_at_cut(earlier, message) for earlier in self.arrived):
            return Kind.MISSED_MESSAGE
        return None

    def check_order(self) -> Iterator[Violation]:
        """Messages keep their order by publisher and QoS, and retained values by topic."""
        for first, second in itertools.combinations(self.sequence, 2):
            if not self.order.precedes(second, first):
                continue
            detail = f"got {first} before {second}"
            in_snapshot = {first, second} & set(self.snapshot.values())
            if not in_snapshot and self._must_keep_order(first, second):
                yield self._violation(Kind.REORDERED, detail)
            elif first.retain and second.retain and first.topic == second.topic:
                yield self._violation(Kind.RETAINED_BACKWARDS, detail)

    def _must_keep_order(self, first: Message, second: Message) -> bool:
        if first.stream == second.stream:
            return True
        # A session's backlog is ordered only within a partition.
        return (
            not self.subscription.connection.is_persistent
            and (first.connection, first.qos) == (second.connection, second.qos)
            and self.order.is_immediate(first)
            and self.order.is_immediate(second)
        )

    def check_repeats(self) -> Iterator[Violation]:
        """A message comes again only on a new connection, and only if it was not acknowledged."""
        for message, deliveries in self.arrived.items():
            if message.is_resent:
                continue
            for first, second in itertools.pairwise(deliveries):
                if kind := self._classify_repeat(first, second):
                    yield self._violation(kind, f"got {message} again at {second.received:.4f}")

    def _classify_repeat(self, first: Delivery, second: Delivery) -> Kind | None:
        if first.connection is second.connection:
            return Kind.DUPLICATE
        if first.confirmed == NEVER:
            return None
        faults = self.history.faults_between(first.received, second.received)
        if FaultKind.PLANNED_STOP not in faults:
            return Kind.REPEATED_AFTER_RECONNECT
        return None if self._overtook_qos_2(first, second) else Kind.REPEATED_AFTER_STOP

    def _overtook_qos_2(self, delivery: Delivery, repeat: Delivery) -> bool:
        """Whether an unfinished QoS 2 message may have held the stored cursor before this one."""
        for message in self.matching:
            if message.qos != 2 or message.sent > delivery.received:
                continue
            # It is unfinished unless an earlier connection has acknowledged it.
            if not any(
                one.connection is not repeat.connection and one.confirmed < repeat.received
                for one in self.arrived.get(message, [])
            ):
                return True
        return False

    def check_urgent_messages(self) -> Iterator[Violation]:
        """QoS 0 continues while storage fails."""
        kinds = {
            FaultKind.STALLED_DISK: Kind.BLOCKED_BY_STALLED_DISK,
            FaultKind.FULL_DISK: Kind.BLOCKED_BY_FULL_DISK,
        }
        for fault, message in itertools.product(self.history.faults, self.matching):
            start = max(fault.injected, self.subscription.acknowledged)
            if not message.is_urgent or not start < message.sent < fault.removed:
                continue
            if not any(one.received < fault.removed for one in self.arrived.get(message, [])):
                yield self._violation(kinds[fault.kind], f"waited for {message}")
