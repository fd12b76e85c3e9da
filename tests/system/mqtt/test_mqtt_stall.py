"""Local control goes on while the disk stalls, and no message is acknowledged early."""

import json

import pytest

from support import Broker, registry, wait_until
from support.kafka import Connection
from support.live import (
    REDACTION,
    RULES,
    SHARDS,
    not_stored,
    payloads,
    publisher,
    stalled,
    store,
    subscriber,
)
from support.mqtt_client import (
    CONNACK,
    PINGRESP,
    PUBACK,
    PUBREC,
    Client,
    connect_packet,
    publish_packet,
)

WILL = ("lamp/status", "offline", 1, True)


def retain(client, topic, payload):
    client.publish(topic, payload, 1, 1, retain=True)
    client.expect(PUBACK, 1)


def ping(client):
    client.ping()
    assert client.receive()[0] == PINGRESP


def device(broker):
    """Connects as Tasmota does, with a persistent session."""
    client = Client(broker.mqtt_port, "lamp", clean=False, will=WILL)
    client.publish("lamp/status", "online", retain=True)
    return client


@pytest.mark.parametrize(
    ("settings", "areas", "topic_filter"),
    [
        pytest.param({}, 1, "plant/+/set", marks=pytest.mark.default),
        (SHARDS | {"storage.flash": "on"}, 12, "plant/+/set"),
        (SHARDS, 1, "$share/lamps/plant/+/set"),
    ],
)
def test_a_device_connects_and_reconnects(tmp_path, on_faulty_disk, settings, areas, topic_filter):
    with on_faulty_disk(Broker(tmp_path, RULES | settings)) as broker:
        switch = publisher(broker, *(f"plant/{area}/set" for area in range(areas)))
        retain(switch, "first", "-")
        panel = subscriber(broker, "lamp/status", 1, "panel", session_expiry=600)
        with stalled(broker):
            lamp = device(broker)
            assert lamp.subscribe(1, (topic_filter, 1)) == [1]
            switch.publish("plant/0/set", "done", 1, 1)
            switch.publish("plant/0/set", "open", 1, 2)
            assert payloads(lamp, 1) == ["done"]
            lamp.message(acknowledge=False)
            lamp.close()
            assert payloads(panel, 2) == ["online", "offline"]
            switch.publish("plant/0/set", "missed")
            switch.publish("plant/0/set", "queued", 1, 3)
            ping(switch)
            assert switch.is_quiet()
            lamp = device(broker)
            assert lamp.session_present and payloads(panel, 1) == ["online"]
            switch.publish("plant/0/set", "new")
            assert payloads(lamp, 3) == ["open", "queued", "new"]
        for number in (1, 2, 3):
            switch.expect(PUBACK, number)
        assert payloads(subscriber(broker, "lamp/status"), 1) == ["online"]
        assert lamp.is_quiet() and panel.is_quiet() and "the disk stalls" in broker.log()
        broker.stop()
        broker.start()
        store(publisher(broker), "plant/0/set", "restarted")
        assert payloads(device(broker), 1) == ["restarted"]


def test_the_first_device_of_a_site_connects(tmp_path, on_faulty_disk):
    """The topics for sessions and retained messages do not exist yet."""
    with on_faulty_disk(Broker(tmp_path)) as broker:
        switch = publisher(broker, "first")
        with stalled(broker):
            lamp = device(broker)
            assert lamp.subscribe(1, ("lamp/set", 1)) == [1]
            switch.publish("lamp/set", "on", retain=True)
            assert payloads(lamp, 1) == ["on"]
        assert lamp.ends(60) == []
        assert not device(broker).session_present


@pytest.mark.parametrize("settings", [{}, SHARDS | {"storage.flash": "on"}])
def test_a_subscription_gets_the_present_retained_values(tmp_path, on_faulty_disk, settings):
    with on_faulty_disk(Broker(tmp_path, RULES | settings, REDACTION)) as broker:
        hub = publisher(broker, "plant/private/x")
        for topic in ("changed", "cleared", "exact", "kept"):
            retain(hub, topic, "old")
        with stalled(broker):
            for topic, payload in [
                ("changed", "1"),
                ("changed", "2"),
                ("cleared", ""),
                ("new", "3"),
            ]:
                hub.publish(topic, payload, retain=True)
            hub.publish("plant/private/x", '{"operator": "Ann"}', retain=True)
            hub.publish("exact", "accepted", 2, 1, retain=True)
            ping(hub)
            panel = subscriber(broker, "#")
            *plain, redacted = (panel.message() for _ in range(5))
            expected = [("changed", b"2"), ("exact", b"accepted"), ("kept", b"old"), ("new", b"3")]
            assert [it[:2] for it in plain if it.retain] == expected
            assert redacted.topic == "plant/private/x" and b"Ann" not in redacted.payload
            hub.publish("changed", "4", retain=True)
            assert payloads(panel, 1) == ["4"]
        hub.expect(PUBREC, 1)
        store(hub, "exact", "later")
        assert payloads(panel, 1) == ["later"] and panel.is_quiet()


def test_a_restart_repeats_nothing_that_an_offline_session_got_in_a_stall(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path)) as broker:
        switch = publisher(broker, "first")
        watcher = subscriber(broker, "done")
        lamp = Client(broker.mqtt_port, "lamp", clean=False)
        lamp.subscribe(1, ("lamp", 1))
        with stalled(broker):
            for number in (1, 2, 3):
                switch.publish("lamp", "toggle", 1, number)
                assert payloads(lamp, 1) == ["toggle"]
                switch.publish("done", "for another client")
                watcher.message()
            lamp.disconnect()
            wait_until(lambda: broker.admin_json("/mqtt")["connections"] == 2, "the disconnect")
        for number in (1, 2, 3):
            switch.expect(PUBACK, number)
        # QoS 2 comes from the log, so the command has been read too.
        switch.publish("done", "-", 2, 2)
        assert payloads(watcher, 1) == ["-"]
        broker.stop()
        broker.start()
        lamp = Client(broker.mqtt_port, "lamp", clean=False)
        store(publisher(broker), "lamp", "next")
        assert payloads(lamp, 1) == ["next"]


@pytest.mark.parametrize(
    ("topic", "qos", "count"), [("meter", 1, 2000), ("plant/new/meter", 1, 100), ("meter", 2, 100)]
)
def test_open_publishes_hold_back_no_command(tmp_path, on_faulty_disk, topic, qos, count):
    numbers = range(1, count + 1)
    with on_faulty_disk(Broker(tmp_path, RULES)) as broker:
        hub = Client(broker.mqtt_port, "hub", clean=False)
        store(hub, "first", "-")
        lamp = subscriber(broker, "lamp")
        with stalled(broker):
            hub.send(b"".join(publish_packet(topic, f"{it:200}", qos, it) for it in numbers))
            hub.publish("lamp", "on")
            assert payloads(lamp, 1) == ["on"]
            ping(hub)
        for number in numbers:
            hub.expect(PUBACK if qos == 1 else PUBREC, number)
        with Connection(broker.bootstrap) as consumer:
            records = consumer.read("mqtt" if topic == "meter" else "plant.new")
        assert [int(it.value) for it in records if it.key == topic.encode()] == list(numbers)


def test_commands_go_on_when_the_memory_is_used_up(tmp_path, on_faulty_disk):
    broker = on_faulty_disk(Broker(tmp_path, RULES, REDACTION))
    schemas = registry.listen(broker)
    with broker:
        schemas.register("level", {"schemaType": "JSON", "schema": '{"type": "object"}'})
        broker.cli("topic", "create", "plant.typed", "-c", "sluice.value.schema.subject=level")
        hub = publisher(broker, "first", "plant/typed/x", "plant/private/x")
        lamp = subscriber(broker, "plant/#")
        with stalled(broker):
            for size in (4000, 1):
                earlier = not_stored(broker)
                while not_stored(broker) == earlier:
                    hub.send(publish_packet("noise", bytes(size)) * 200)
                    ping(hub)
            earlier = not_stored(broker)
            hub.publish("meter", "acknowledged later", 1, 7)
            hub.publish("plant/private/x", '{"n": 1, "operator": "Ann"}')
            large = json.dumps({"list": "x" * 100_000})
            for payload in ("7", large, "{}"):
                hub.publish("plant/typed/x", payload)
            redacted, *valid = payloads(lamp, 3)
            assert json.loads(redacted)["n"] == 1 and "Ann" not in redacted
            assert valid == [large, "{}"] and not_stored(broker) == earlier + 4
            assert hub.is_quiet()
        hub.expect(PUBACK, 7)
        with Connection(broker.bootstrap) as consumer:
            assert len(consumer.read("plant.typed")) == len(consumer.read("plant.private")) == 1


def test_without_live_delivery_a_session_waits_for_its_commit(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path, {"mqtt.live.delivery": False})) as broker:
        Client(broker.mqtt_port, "first", clean=False)
        client = Client(broker.mqtt_port, connect=False)
        with stalled(broker):
            client.send(connect_packet("lamp", clean=False))
            assert client.is_quiet(6)
        assert client.receive(60)[0] == CONNACK
