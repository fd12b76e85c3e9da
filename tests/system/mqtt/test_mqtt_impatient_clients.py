"""Clients that reconnect or unsubscribe before the broker has finished with their packets."""

import contextlib
import os
import struct
import time

import pytest

from support import Broker, fault_disk, live, wait_until
from support.mqtt5_client import Client5
from support.mqtt_client import DISCONNECT, PUBACK, PUBREC, Client, packet, publish_packet
from support.transforms import read, texts

WILL = ("script/failed", "1", 0, False)
LEAVE = packet(DISCONNECT << 4, b"")
PERSISTENT = {"clean": False, "session_expiry": 600}


def topics_before_marker(broker, watcher):
    live.store(Client(broker.mqtt_port), "marker", "-")
    return list(iter(lambda: watcher.message()[0], "marker"))


@pytest.mark.parametrize("settings", [pytest.param({}, marks=pytest.mark.default), live.SHARDS])
def test_a_script_that_connects_for_each_message_loses_none(tmp_path, settings):
    topics = [f"plant/machine{machine}/{value}" for machine in range(5) for value in range(4)]
    with Broker(tmp_path, live.RULES | settings) as broker:
        watcher = live.subscriber(broker, "#")
        for topic in topics:
            script = Client(broker.mqtt_port, "script", will=WILL)
            script.publish(topic, "1")
            script.disconnect()
        assert sorted(watcher.message().topic for _ in topics) == topics
        Client(broker.mqtt_port, "script").disconnect()
        assert topics_before_marker(broker, watcher) == []


def test_a_burst_is_stored_although_its_acknowledgements_cannot_be_sent(tmp_path):
    """The first PUBACK makes the closed socket fail, while most messages still wait."""
    payloads = [str(number) for number in range(1, 1001)]
    burst = b"".join(publish_packet("meter", text, 1, int(text)) for text in payloads)
    with Broker(tmp_path, live.SLOW) as broker:
        watcher = live.subscriber(broker, "script/#")
        live.publisher(broker, "first")
        script = Client(broker.mqtt_port, "script", will=WILL)
        script.send(burst + LEAVE)
        script.close()
        Client(broker.mqtt_port, "script").disconnect()
        wait_until(lambda: texts(read(broker, "mqtt"))[1:] == payloads, "all messages")
        live.store(Client(broker.mqtt_port), "script/marker", "-")
        assert watcher.message().topic == "script/marker"


def test_a_connection_without_disconnect_is_told_of_the_takeover_and_leaves_its_will(tmp_path):
    with Broker(tmp_path, live.RULES) as broker:
        watcher = live.subscriber(broker, "#")
        first = Client5(broker.mqtt_port, "script", will=("script/failed", "1", 0, {}))
        first.publish("plant/new/value", "1")
        Client(broker.mqtt_port, "script")
        assert first.ends_with() == 0x8E
        assert [watcher.message().topic for _ in range(2)] == ["plant/new/value", "script/failed"]


@pytest.fixture
def stalling_broker(tmp_path):
    if reason := fault_disk.why_not():
        pytest.skip(reason)
    broker = Broker(tmp_path, live.RULES)
    broker.disk = fault_disk.FaultDisk(tmp_path)
    broker.settings["data.dir"] = str(broker.disk.mount / "data")
    broker.environment["MONOIO_FORCE_LEGACY_DRIVER"] = "1"
    with contextlib.ExitStack() as stack:
        stack.callback(broker.disk.detach)
        yield stack.enter_context(broker)


@pytest.mark.timed
@pytest.mark.parametrize("is_detected", [False, True])
def test_the_successor_does_not_wait_for_a_stalled_disk(stalling_broker, is_detected):
    broker = stalling_broker
    watcher = live.subscriber(broker, "script/#")
    script = Client(broker.mqtt_port, "script", will=WILL)
    with live.stalled(broker):
        if is_detected:
            Client(broker.mqtt_port, "probe", clean=False)
        script.send(b"".join(publish_packet("plant/new/a", str(n), 1, n) for n in (1, 2)) + LEAVE)
        script.close()
        start = time.monotonic()
        successor = Client(broker.mqtt_port, "script")
        assert time.monotonic() - start < 2 or not os.environ.get("TEST_TIMING")
    live.store(successor, "plant/new/b", "3")
    wait_until(lambda: sorted(texts(read(broker, "plant.new"))) == ["1", "2", "3"], "all messages")
    successor.publish("script/marker", "-")
    assert watcher.message().topic == "script/marker"


def connect_in_time(broker, **options):
    """A successor that waited for the disk would time out, since the test holds the disk."""
    start = time.monotonic()
    successor = Client(broker.mqtt_port, "meter", **options)
    assert time.monotonic() - start < 2 or not os.environ.get("TEST_TIMING")
    return successor


@pytest.mark.timed
@pytest.mark.parametrize("qos", [1, pytest.param(2, marks=pytest.mark.default)])
def test_a_session_is_accepted_while_its_publish_waits_for_the_disk(stalling_broker, qos):
    broker = stalling_broker
    live.publisher(broker, "plant/meter/a")
    first = Client(broker.mqtt_port, "meter", clean=False)
    with live.stalled(broker):
        first.publish("plant/meter/a", "reading", qos, 7)
        successor = connect_in_time(broker, clean=False)
        assert (successor.code, successor.session_present) == (0, True)
        successor.publish("plant/meter/a", "reading", qos, 7, dup=True)
        successor.publish("plant/meter/a", "next")
        successor.is_quiet()
    successor.expect(PUBREC if qos == 2 else PUBACK, 7)
    expected = ["reading"] * (3 - qos) + ["next"]
    wait_until(lambda: texts(read(broker, "plant.meter"))[1:] == expected, "the messages")


@pytest.mark.timed
def test_a_new_session_is_refused_until_old_identifiers_can_be_deleted(stalling_broker):
    """After a crash, its messages with these identifiers would be dropped as duplicates."""
    broker = stalling_broker
    live.publisher(broker, "plant/meter/a")
    first = Client(broker.mqtt_port, "meter", clean=False)
    with live.stalled(broker):
        first.publish("plant/meter/a", "reading", 2, 7)
        assert connect_in_time(broker).code == 3
    assert Client(broker.mqtt_port, "meter").code == 0


def unsubscribe(worker, topic_filter):
    assert worker.unsubscribe(2, topic_filter) == [0]


def lower_qos(worker, topic_filter):
    assert worker.subscribe(2, (topic_filter, 0)) == [0]


def subscribe_anew(worker, topic_filter):
    unsubscribe(worker, topic_filter)
    assert worker.subscribe(3, (topic_filter, 1)) == [1]


@pytest.mark.parametrize(
    ("change", "topic_filter", "qos", "restarts"),
    [
        pytest.param(unsubscribe, "plant/jobs/#", 1, False, marks=pytest.mark.default),
        (unsubscribe, "plant/jobs/#", 1, True),
        (unsubscribe, "plant/jobs/#", 2, True),
        (unsubscribe, "$share/workers/plant/jobs/#", 1, False),
        (unsubscribe, "$share/workers/plant/jobs/#", 1, True),
        (lower_qos, "plant/jobs/#", 1, False),
        (subscribe_anew, "plant/jobs/#", 1, True),
    ],
)
def test_a_delivery_that_has_begun_is_completed(tmp_path, change, topic_filter, qos, restarts):
    with Broker(tmp_path, live.RULES | live.SLOW) as broker:
        planner = live.publisher(broker, "plant/jobs/first", "plant/orders/first")
        worker = live.subscriber(broker, topic_filter, qos, "worker", **PERSISTENT)
        assert worker.subscribe(4, ("plant/orders/#", 1)) == [1]
        for number in range(1, 6):
            planner.publish("plant/jobs/next", str(number), qos, number)
        jobs = [worker.message(acknowledge=False) for _ in range(5)]
        if qos == 1:
            worker.acknowledge(jobs.pop(1).packet_id)
        change(worker, topic_filter)
        worker.disconnect()
        for number in range(1, 6):
            planner.expect(PUBACK if qos == 1 else PUBREC, number)
        if change is not subscribe_anew:
            live.store(Client(broker.mqtt_port), "plant/jobs/next", "not for the worker")
        if restarts:
            broker.stop()
            broker.start()
        worker = Client5(broker.mqtt_port, "worker", **PERSISTENT)
        repeated = [worker.message(acknowledge=False) for _ in jobs]
        assert repeated == [job._replace(dup=True) for job in jobs]
        live.store(Client(broker.mqtt_port), "plant/orders/next", "marker")
        assert worker.message().payload == b"marker"


def test_a_retained_message_is_completed_without_its_subscription(tmp_path):
    with Broker(tmp_path) as broker:
        sensor = Client(broker.mqtt_port)
        for number in (1, 2, 3):
            sensor.publish(f"state/{number}", "on", 1, number, retain=True)
            sensor.expect(PUBACK, number)
        panel = live.subscriber(broker, "state/#", 1, "panel", **PERSISTENT)
        states = [panel.message(acknowledge=False) for _ in range(3)]
        panel.send(packet(PUBACK << 4, struct.pack(">H", states[2].packet_id)))
        unsubscribe(panel, "state/#")
        panel.disconnect()
        panel = Client5(broker.mqtt_port, "panel", **PERSISTENT)
        assert [panel.message().topic for _ in range(2)] == ["state/1", "state/2"]
        assert panel.subscribe(1, ("marker", 1)) == [1]
        assert topics_before_marker(broker, panel) == []
