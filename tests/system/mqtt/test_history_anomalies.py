"""The MQTT history checker reports each planted anomaly, and accepts similar legal histories."""

import contextlib

import pytest

from support.mqtt_history.checker import Kind, check
from support.mqtt_history.history import (
    Connection,
    Delivery,
    Fault,
    FaultKind,
    History,
    Message,
    Subscription,
)
from support.mqtt_history.precedence import Guarantees

pytestmark = pytest.mark.default


class Script:
    """Builds a history in which a hub publishes and a device subscribes."""

    def __init__(self, persistent=False):
        self.history = History()
        self.hub, self.device = Connection("hub"), Connection("device", persistent)
        self.history.connections += [self.hub, self.device]

    def publish(self, topic="a/1", by=None, **fields):
        payload = str(len(self.history.messages))
        message = Message(connection=by or self.hub, payload=payload, topic=topic, **fields)
        self.history.record_write(message)
        return message

    def store(self, topic="a/1", **fields):
        return self.acknowledge(self.publish(topic, qos=1, **fields))

    def send_subscribe(self, topic_filter="a/#", by=None):
        subscription = Subscription(connection=by or self.device, filter=topic_filter)
        self.history.record_write(subscription)
        return subscription

    def subscribe(self, topic_filter="a/#", by=None):
        return self.acknowledge(self.send_subscribe(topic_filter, by))

    def acknowledge(self, operation):
        operation.acknowledged = self.history.now()
        return operation

    def deliver(self, *messages, to=None, retained=False, confirmed=False):
        for message in messages:
            now = self.history.now()
            delivery = Delivery(to or self.device, message.topic, message.payload, now, retained)
            if confirmed:
                delivery.confirmed = self.history.now()
            self.history.deliveries.append(delivery)

    def reconnect(self):
        self.device = Connection("device", is_persistent=True, opened=self.history.now())

    @contextlib.contextmanager
    def fault(self, kind):
        fault = Fault(kind, self.history.now(), self.history.now())
        self.history.faults.append(fault)
        yield
        fault.removed = fault.recovered = self.history.now()

    def kinds(self, **guarantees):
        return {violation.kind for violation in check(self.history, Guarantees(**guarantees))}


@pytest.fixture
def script():
    return Script()


@pytest.mark.parametrize("cut", [1, 2, 3])
def test_a_concurrent_subscription_may_start_at_any_point(script, cut):
    script.send_subscribe()
    values = [script.publish(retain=True) for _ in range(4)]
    script.deliver(values[cut - 1], retained=True)
    script.deliver(*values[cut:])
    assert script.kinds() == set()


def test_a_message_after_the_suback_is_missed(script):
    script.subscribe()
    script.store()
    assert script.kinds() == set()
    script.deliver(script.store())
    assert script.kinds() == {Kind.MISSED_MESSAGE}


def test_two_topics_of_a_filter_start_at_different_points(script):
    script.send_subscribe()
    first, _, third = script.publish("a/1"), script.publish("a/2"), script.publish("a/2")
    script.deliver(first, third)
    assert script.kinds() == {Kind.MISSED_MESSAGE}
    assert script.kinds(live_delivery=False) == set()


def test_an_offline_session_may_miss_only_qos_0():
    script = Script(persistent=True)
    script.subscribe()
    script.publish()
    script.store()
    script.reconnect()
    script.deliver(script.publish())
    assert script.kinds() == set()
    script.deliver(script.store())
    assert script.kinds() == {Kind.MISSED_MESSAGE}


def test_the_answer_to_an_announcement_is_missed(script):
    script.subscribe("status", by=script.hub)
    birth = script.publish("status", by=script.device)
    subscription = script.send_subscribe()
    script.deliver(birth, to=script.hub)
    script.publish()
    script.deliver(script.publish())
    assert script.kinds() == set()
    subscription.write = birth.write
    assert script.kinds() == {Kind.MISSED_REACTION}
    assert script.kinds(live_delivery=False) == set()


def test_a_publish_that_is_read_after_the_subscribe_is_missed(script):
    subscription = script.send_subscribe()
    subscription.read = script.history.now()
    script.publish()
    script.deliver(script.publish())
    assert script.kinds() == {Kind.MISSED_LATER_PUBLISH}
    assert script.kinds(single_event_loop=False) == set()


def test_the_successor_of_the_retained_value_is_missed(script):
    first, _, third = (script.publish(retain=True) for _ in range(3))
    script.subscribe()
    script.deliver(first, retained=True)
    script.deliver(third)
    assert script.kinds() == {Kind.MISSED_AFTER_RETAINED}


def test_a_record_with_its_own_topic_is_missed(script):
    script.subscribe()
    script.store(kafka_topic="downlink", has_topic_header=True)
    script.subscribe("rule")
    script.deliver(script.store("rule", kafka_topic="downlink"))
    assert script.kinds() == {Kind.MISSED_TOPIC_HEADER}


@pytest.mark.parametrize(("qos", "kinds"), [(1, {Kind.MESSAGE_BEFORE_CUT}), (2, set())])
def test_a_client_gets_its_own_earlier_message(script, qos, kinds):
    message = script.publish(by=script.device, qos=qos)
    script.subscribe()
    script.deliver(message)
    assert script.kinds() == kinds


@pytest.mark.parametrize("follower", [0, 1], ids=["older", "same"])
def test_a_retained_value_runs_backwards(script, follower):
    values = [script.publish(retain=True) for _ in range(2)]
    script.subscribe()
    script.deliver(values[1], retained=True)
    script.deliver(*values[follower:])
    assert script.kinds() == script.kinds(live_delivery=False) == {Kind.RETAINED_BACKWARDS}


def test_a_retained_value_arrives_after_its_successor(script):
    old = script.store(retain=True)
    script.subscribe()
    script.deliver(script.store(retain=True))
    script.deliver(old, retained=True)
    assert script.kinds() == {Kind.RETAINED_BACKWARDS}


@pytest.mark.parametrize(("is_ordered", "kinds"), [(True, {Kind.RETAINED_STALE}), (False, set())])
def test_the_first_of_two_writers_wins(script, is_ordered, kinds):
    first = script.publish(qos=1, retain=True)
    if is_ordered:
        script.acknowledge(first)
    script.store(by=Connection("other"), retain=True)
    script.subscribe()
    script.deliver(first, retained=True)
    assert script.kinds() == kinds


def test_a_retained_value_is_absent(script):
    script.store(retain=True)
    script.subscribe()
    script.deliver(script.publish())
    assert script.kinds() == {Kind.RETAINED_STALE}


@pytest.mark.parametrize(
    ("keeps_old_value", "kinds"), [(True, {Kind.RETAINED_STALE_ON_FULL_DISK}), (False, set())]
)
def test_a_full_disk_may_clear_a_replaced_value_but_not_keep_it(script, keeps_old_value, kinds):
    old = script.store(retain=True)
    with script.fault(FaultKind.FULL_DISK):
        script.publish(by=script.device, retain=True)
    script.subscribe()
    if keeps_old_value:
        script.deliver(old, retained=True)
    script.deliver(script.publish())
    assert script.kinds() == kinds


@pytest.mark.parametrize(
    ("topic", "persistent", "kinds"),
    [("a/1", True, {Kind.REORDERED}), ("a/2", False, {Kind.REORDERED}), ("a/2", True, set())],
)
def test_messages_change_places(topic, persistent, kinds):
    script = Script(persistent)
    script.subscribe()
    first, second = script.store(), script.store(topic)
    script.deliver(second, first)
    assert script.kinds() == kinds


def test_a_message_arrives_twice(script):
    script.subscribe()
    message = script.store()
    script.deliver(message, message)
    assert script.kinds() == {Kind.DUPLICATE}
    message.is_resent = True
    assert script.kinds() == set()


@pytest.mark.parametrize(
    ("confirmed", "stops", "other_qos", "kinds"),
    [
        (False, False, 1, set()),
        (True, False, 2, {Kind.REPEATED_AFTER_RECONNECT}),
        (True, True, 1, {Kind.REPEATED_AFTER_STOP}),
        (True, True, 2, set()),
    ],
)
def test_a_delivery_that_overtook_another_repeats(confirmed, stops, other_qos, kinds):
    script = Script(persistent=True)
    script.subscribe()
    overtaken = script.publish("a/2", by=Connection("other"), qos=other_qos)
    command = script.store()
    script.deliver(command, confirmed=confirmed)
    with script.fault(FaultKind.PLANNED_STOP) if stops else contextlib.nullcontext():
        script.reconnect()
    script.deliver(overtaken, command)
    assert script.kinds() == kinds


@pytest.mark.parametrize(
    ("fault", "kind"),
    [
        (FaultKind.STALLED_DISK, Kind.BLOCKED_BY_STALLED_DISK),
        (FaultKind.FULL_DISK, Kind.BLOCKED_BY_FULL_DISK),
    ],
)
def test_qos_0_waits_for_the_disk(script, fault, kind):
    script.subscribe()
    with script.fault(fault):
        command = script.publish(is_urgent=True)
    script.deliver(command)
    assert script.kinds() == {kind}
    assert script.kinds(live_delivery=False) == set()


def test_a_message_is_acknowledged_during_a_stall(script):
    with script.fault(FaultKind.STALLED_DISK):
        script.store()
    assert script.kinds() == {Kind.EARLY_ACKNOWLEDGEMENT}


def test_an_uncommitted_message_arrives_without_live_delivery(script):
    script.subscribe()
    with script.fault(FaultKind.STALLED_DISK):
        script.deliver(script.publish())
    assert script.kinds() == set()
    assert script.kinds(live_delivery=False) == {Kind.EARLY_DELIVERY}


def test_a_message_matches_no_filter(script):
    script.subscribe()
    script.deliver(script.publish("b"))
    assert script.kinds() == {Kind.UNEXPECTED_DELIVERY}


def test_a_client_is_disconnected(script):
    with script.fault(FaultKind.PLANNED_STOP):
        script.hub.lost = script.history.now()
    assert script.kinds() == set()
    script.device.lost = script.history.now()
    assert script.kinds() == {Kind.DISCONNECTED}


def test_a_wait_reaches_its_deadline(script):
    script.history.timeouts.append("a SUBACK")
    assert script.kinds() == {Kind.NO_PROGRESS}


def test_only_a_subscription_before_the_puback_overlaps_a_commit(script):
    message = script.publish(qos=1)
    script.subscribe()
    script.acknowledge(message)
    script.subscribe(by=script.hub)
    assert script.history.subscriptions_during_commits(0) == 1


@pytest.mark.parametrize(("first", "kinds"), [(0, {Kind.DESIRED_REPLAYED}), (1, set())])
def test_a_returning_device_gets_only_the_last_desired_value(first, kinds):
    script = Script(persistent=True)
    script.subscribe()
    values = [script.store(retain=True, is_desired=True, kafka_topic="t") for _ in range(2)]
    script.reconnect()
    script.deliver(*values[first:])
    assert script.kinds() == kinds


@pytest.mark.parametrize(("copies", "kinds"), [(0, {Kind.MISSED_MESSAGE}), (1, set())])
def test_the_last_message_of_a_connection_is_lost_to_its_successor(script, copies, kinds):
    script.subscribe()
    last = script.publish()
    script.hub.closed = script.history.now()
    successor = Connection("hub", opened=script.history.now())
    script.deliver(*[last] * copies, script.publish(by=successor))
    assert script.kinds() == kinds


@pytest.mark.parametrize(("repeats", "kinds"), [(0, {Kind.ABANDONED_DELIVERY}), (1, set())])
def test_an_unacknowledged_delivery_is_not_repeated(repeats, kinds):
    script = Script(persistent=True)
    script.subscribe()
    job = script.store()
    script.deliver(job)
    script.history.deliveries[-1].is_withheld = True
    script.reconnect()
    script.deliver(*[job] * repeats, script.store())
    assert script.kinds() == kinds
