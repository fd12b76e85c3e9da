"""A message crosses a bridge whole: its properties, its time and its retained value."""

import tarfile
import time

import pytest

from support import Broker, wait_until
from support.forwarding import (
    LimitedBroker,
    Limits,
    bridge_table,
    forwarding,
    numbered,
    retained_values,
    wait_for_counts,
)
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, Client
from support.producers import publish
from support.relay import Relay
from support.secure import table
from support.site_settings import apply, export, refusal
from support.true_time import HOUR, TOLERANCE_SECONDS
from support.wall_clock import WallClock

PROPERTIES = {
    "payload_format": [1],
    "content_type": [b"text/plain"],
    "response_topic": [b"replies/7"],
    "correlation_data": [b"\0\xff"],
    "user_property": [(b"unit", b"bar"), (b"_bridge", b"x"), (b"unit", b"psi")],
}
TIMED = {"forward.time.property": "time"}
V3 = {"protocol.version": "3.1.1"}


def publish5(port, topic, payload, **options):
    client = Client5(port, "device")
    client.publish(topic, payload, 1, 1, **options)
    assert client.acknowledged(PUBACK, 1) < 0x80
    client.disconnect()


def subscriber(port, topic="#"):
    client = Client5(port, "reader")
    client.subscribe(1, (topic, 1))
    return client


def status(gateway):
    return gateway.admin_json("/mqtt")["bridges"][0]


def wait_until_running(gateway):
    wait_until(lambda: status(gateway)["state"] == "running", "the connection")


@pytest.mark.default
def test_properties_survive_a_dead_letter_a_retry_and_a_replay(tmp_path, make_mosquitto):
    mosquitto = make_mosquitto()
    reader = subscriber(mosquitto.port)
    tables = bridge_table(mosquitto.port, **TIMED, **{"forward.message.max.bytes": 50})
    gateway = Broker(tmp_path / "gateway", tables=tables)
    clock = WallClock(tmp_path)
    clock.synchronize()
    gateway.environment |= clock.environment
    with gateway:
        before_ms = time.time() * 1000
        publish5(gateway.mqtt_port, "plant/a", "2.4", message_expiry=1000, **PROPERTIES)
        stored_ms = time.time() * 1000
        publish5(gateway.mqtt_port, "plant/b", "stale", message_expiry=2, **PROPERTIES)
        wait_until(lambda: forwarding(gateway)["dead_letters"], "the dead letter")
        gateway.stop()
        time.sleep(2)
        gateway.tables = bridge_table(mosquitto.port, **TIMED)
        gateway.start()
        for command in (["retry", "cloud"], ["replay", "cloud", "--from=start"]):
            gateway.cli("mqtt", *command)
            message = reader.message()
            name, time_ms = message.properties["user_property"].pop()
            assert name == b"time"
            assert before_ms - 1 <= int(time_ms) <= stored_ms
            assert 0 < message.properties.pop("message_expiry")[0] < 1000
            assert (message.payload, message.properties) == (b"2.4", PROPERTIES)
            wait_for_counts(gateway, lag_records=0)
        assert reader.is_quiet()


def test_properties_of_the_broker_reach_the_site(tmp_path, make_mosquitto):
    mosquitto = make_mosquitto()
    with Broker(tmp_path, tables=bridge_table(mosquitto.port, filters=["cmd/#"])) as gateway:
        wait_until_running(gateway)
        device = subscriber(gateway.mqtt_port)
        sent = PROPERTIES | {"user_property": [(b"sluice", b"open")]}
        publish5(mosquitto.port, "cmd/a", "read", message_expiry=1000, **sent)
        properties = device.message().properties
        assert 900 < properties.pop("message_expiry")[0] <= 1000
        assert properties == sent


def test_without_properties_the_first_time_still_crosses(tmp_path, make_mosquitto):
    mosquitto = make_mosquitto()
    reader = subscriber(mosquitto.port)
    tables = bridge_table(mosquitto.port, **TIMED, **{"forward.properties": False})
    with Broker(tmp_path, tables=tables) as gateway:
        sent = PROPERTIES | {"user_property": [(b"unit", b"bar"), (b"time", b"5")]}
        publish5(gateway.mqtt_port, "plant/a", "1", **sent)
        assert reader.message().properties == {"user_property": [(b"time", b"5")]}


def test_a_fallback_that_drops_properties_is_reported(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway:
        publish(gateway.mqtt_port, numbered(0, 1))
        wait_for_counts(gateway, messages=1)
        assert status(gateway)["error"] is None
        publish5(gateway.mqtt_port, "plant/a", "1", **PROPERTIES)
        wait_until(lambda: "lost their properties" in gateway.status_text(), "the warning")


@pytest.mark.parametrize("is_set", [True, False])
def test_the_time_is_corrected_or_left_out(tmp_path, make_mosquitto, request, is_set):
    mosquitto = make_mosquitto()
    reader, link = subscriber(mosquitto.port), Relay(f"127.0.0.1:{mosquitto.port}")
    request.addfinalizer(link.close)
    link.cut()
    gateway = Broker(tmp_path / "gateway", tables=bridge_table(link.port, **TIMED))
    clock = WallClock(tmp_path)
    clock.boot(HOUR - int(time.time()))
    gateway.environment |= clock.environment
    with gateway:
        publish(gateway.mqtt_port, numbered(0, 1))
        published_at = time.time()
        wait_for_counts(gateway, lag_records=1)
        time.sleep(1)
        if is_set:
            clock.synchronize()
        link.mend()
        properties = dict(reader.message().properties["user_property"])
        assert properties.pop(b"_clock", None) == (None if is_set else b"unverified")
        times = [int(value) for value in properties.values()]
        errors = [abs(time_ms / 1000 - published_at) < TOLERANCE_SECONDS for time_ms in times]
        assert errors == [True] * is_set


@pytest.mark.parametrize("keys", [{}, V3, {"filters": ["plant/#"]}, V3 | {"filters": ["plant/#"]}])
def test_retained_values_return_to_a_broker_that_lost_them(tmp_path, make_mosquitto, request, keys):
    mosquitto = make_mosquitto()
    link = Relay(f"127.0.0.1:{mosquitto.port}")
    request.addfinalizer(link.close)
    expected = {f"plant/{number}": b"open" for number in range(40)} | {"plant/l": bytes(300_000)}
    keys = keys | {"forward.rate.messages.per.second": 20}
    with Broker(tmp_path, {"shards": 2}, bridge_table(link.port, **keys)) as gateway:
        earlier = [("plant/0", b"shut"), ("plant/gone", b"x"), ("plant/gone", b""), ("b", b"x")]
        publish(gateway.mqtt_port, [*earlier, *expected.items()], retain=True)
        wait_for_counts(gateway, messages=44, lag_records=0)
        link.cut()
        link.mend()
        wait_until(lambda: status(gateway)["reconnects"] == 1, "the next connection")
        time.sleep(2)
        assert forwarding(gateway)["messages"] == 44
        mosquitto.stop()
        expected["plant/1"] = b"newer"
        publish(gateway.mqtt_port, [("plant/1", b"newer")], retain=True)
        mosquitto.start()
        wait_until(lambda: forwarding(gateway)["messages"] > 50, "the resend")
        gateway.kill()
        gateway.start()
        wait_until(lambda: retained_values(mosquitto.port) == expected, "the retained values")
        assert retained_values(gateway.mqtt_port) == expected | {"b": b"x"}


@pytest.mark.parametrize(("expiry_seconds", "copies"), [(1, 1), (3600, 2), (0, 2)])
def test_a_session_that_expired_as_announced_causes_no_resend(
    tmp_path, request, expiry_seconds, copies
):
    with LimitedBroker(Limits(session_expiry_seconds=expiry_seconds), speaks_5=True) as cloud:
        link = Relay(f"127.0.0.1:{cloud.port}")
        request.addfinalizer(link.close)
        with Broker(tmp_path, tables=bridge_table(link.port)) as gateway:
            wait_until_running(gateway)
            publish(gateway.mqtt_port, [("plant/valve", b"open")], retain=True)
            wait_for_counts(gateway, messages=1, lag_records=0)
            link.cut()
            wait_until(lambda: status(gateway)["state"] != "running", "the outage")
            time.sleep(1.5)
            link.mend()
            wait_until_running(gateway)
            wait_until(lambda: len(cloud.arrivals) >= copies, "the resend")
            time.sleep(3)
            assert len(cloud.arrivals) == copies


def test_no_connect_exceeds_the_rate_of_a_cloud_service(tmp_path, request):
    with LimitedBroker(Limits(connect_interval=1), speaks_5=True) as cloud:
        link = Relay(f"127.0.0.1:{cloud.port}")
        request.addfinalizer(link.close)
        with Broker(tmp_path, tables=bridge_table(link.port)) as gateway:
            wait_until_running(gateway)
            for number in range(4):
                link.cut()
                link.mend()
                publish(gateway.mqtt_port, numbered(number, number + 1))
                wait_for_counts(gateway, messages=number + 1)
            apply(gateway, bridge_table(link.port, **{"forward.prefix": "site/"}))
            publish(gateway.mqtt_port, numbered(4, 5))
            wait_until(lambda: b"4" in cloud.first_copies(), "the changed bridge")
        assert len(cloud.levels) == cloud.connections


def test_a_resend_is_no_way_round_a_redaction(tmp_path, make_mosquitto):
    mosquitto = make_mosquitto()
    redaction = {"name": "r", "builtin": "redact", "var.FIELDS": "ssn", "input.topic": "doors"}
    tables = table("transform", redaction | {"on": "ingest"})
    with Broker(tmp_path, {"mqtt.rules": "plant/door -> doors"}) as gateway:
        publish(gateway.mqtt_port, [("plant/door", b'{"ssn":1}'), ("plant/a", b"on")], retain=True)
        for gateway.tables in (tables, tables + bridge_table(mosquitto.port)):
            gateway.stop()
            gateway.start()
        expected = {"plant/a": b"on", "plant/door": b'{"ssn":null}'}
        wait_until(lambda: retained_values(mosquitto.port) == expected, "the redacted value")


@pytest.mark.parametrize(
    ("builtin", "fields", "redacted"),
    [("redact", "ssn", b'{"a":1,"ssn":null}'), ("keep", "a", b'{"a":1}')],
)
def test_a_resend_redacts_originals_that_have_outlasted_their_topic(
    tmp_path, make_mosquitto, builtin, fields, redacted
):
    mosquitto, original = make_mosquitto(), b'{"a":1,"ssn":1}'
    keys = {"name": "r", "builtin": builtin, "var.FIELDS": fields, "input.topic": "mqtt"}
    redaction = table("transform", keys | {"on": "ingest"})
    with Broker(tmp_path) as gateway:
        publish(gateway.mqtt_port, [("plant/old", original)], retain=True)
        apply(gateway, redaction)
        publish(gateway.mqtt_port, [("plant/new", original)], retain=True)
        gateway.cli("topic", "delete", "mqtt")
        apply(gateway, redaction + bridge_table(mosquitto.port))
        wait_until(lambda: "plant/new" in retained_values(mosquitto.port), "the resend")
        assert retained_values(mosquitto.port) == {"plant/old": redacted, "plant/new": redacted}


@pytest.mark.parametrize("has_older_session", [False, True])
def test_mosquitto_tells_a_bridge_the_retain_flag(tmp_path, make_mosquitto, has_older_session):
    mosquitto = make_mosquitto()
    if has_older_session:
        older = Client(mosquitto.port, "site", clean=False)
        older.subscribe(1, ("plant/#", 1))
        older.disconnect()
    tables = bridge_table(mosquitto.port, filters=["plant/#"], **V3, **{"client.id": "site"})
    with Broker(tmp_path, tables=tables) as gateway:
        wait_until_running(gateway)
        publish(gateway.mqtt_port, [("plant/a", b"on"), ("plant/b", b"site")], retain=True)
        wait_for_counts(gateway, messages=2)
        publish(mosquitto.port, [("plant/new", b"65"), ("plant/b", b"centre")], retain=True)
        publish(mosquitto.port, [("plant/new", b"passing"), ("plant/a", b"on")])
        wait_until(lambda: status(gateway)["stored"] == 4, "the messages")
        expected = {"plant/a": b"on", "plant/b": b"centre", "plant/new": b"65"}
        assert retained_values(gateway.mqtt_port) == retained_values(mosquitto.port) == expected


@pytest.mark.parametrize("event", ["outage", "restart", "expired session"])
def test_a_setpoint_from_an_absence_wins_on_both_sides(tmp_path, make_mosquitto, request, event):
    mosquitto = make_mosquitto()
    link = Relay(f"127.0.0.1:{mosquitto.port}")
    request.addfinalizer(link.close)
    keys = {"client.id": "site"} | ({} if event == "expired session" else V3)
    with Broker(tmp_path, tables=bridge_table(link.port, filters=["plant/#"], **keys)) as gateway:
        wait_until_running(gateway)
        topics = [f"plant/{number}" for number in range(600)]
        publish(gateway.mqtt_port, [(topic, b"60") for topic in topics], retain=True)
        wait_for_counts(gateway, messages=600, lag_records=0)
        if event == "restart":
            gateway.stop()
        else:
            link.cut()
        if event == "expired session":
            Client(mosquitto.port, "site").disconnect()
        publish(mosquitto.port, [(topic, b"65") for topic in topics], retain=True)
        if event == "restart":
            gateway.start()
        else:
            # The link returns between an attempt as a bridge and the plain one that follows.
            link.delay, refused = 0.05, link.refused
            wait_until(lambda: link.refused > refused and link.refused % 2, "a failed attempt")
            link.mend()
        expected = dict.fromkeys(topics, b"65")
        wait_until(lambda: retained_values(gateway.mqtt_port) == expected, "the setpoints")
        assert retained_values(mosquitto.port) == expected


def test_a_broker_that_refuses_bridges_gets_a_plain_client(tmp_path):
    with (
        LimitedBroker() as cloud,
        Broker(tmp_path, tables=bridge_table(cloud.port, filters=["cmd/#"])) as gateway,
    ):
        wait_until(lambda: cloud.connections, "the connection")
        assert cloud.levels[:3] == [5, 0x84, 4]
        wait_until(lambda: status(gateway)["protocol"] == "3.1.1", "the protocol")


def test_a_throttled_topic_is_paced_and_delays_no_other(tmp_path):
    with (
        LimitedBroker(Limits(retained_interval=0.2), speaks_5=True) as cloud,
        Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway,
    ):
        states = [("plant/state", b"%d" % number + bytes(20_000)) for number in range(60)]
        publish(gateway.mqtt_port, states, retain=True)
        publish(gateway.mqtt_port, numbered(0, 200))
        wait_until(lambda: b"199" in cloud.first_copies(), "the other topic")
        assert len(cloud.arrivals) < 250
        wait_for_counts(gateway, throttled_topics=1, denied_topics=0)
        wait_for_counts(gateway, lag_records=0, dead_letters=0, throttled_topics=0)
        arrived = [arrival[:2] for arrival in cloud.arrivals if arrival.is_retained]
        assert list(dict.fromkeys(arrived[::-1]))[::-1] == states


def test_a_lasting_quota_in_a_disconnect_costs_few_connections(tmp_path):
    limits = Limits(retained_interval=3600, disconnects_at_quota=True)
    with (
        LimitedBroker(limits, speaks_5=True) as cloud,
        Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway,
    ):
        for number in (0, 1):
            states = [(f"plant/{sensor}", b"%d" % number) for sensor in range(5)]
            publish(gateway.mqtt_port, states, retain=True)
        wait_for_counts(gateway, throttled_topics=5)
        before = cloud.connections
        time.sleep(15)
        assert cloud.connections - before < 10
        cloud.limits = Limits()
        wait_for_counts(gateway, lag_records=0, dead_letters=0)
        assert {arrival[:2] for arrival in cloud.arrivals} >= set(states)


def test_the_status_names_a_topic_that_stays_above_its_quota(tmp_path):
    with (
        LimitedBroker(Limits(retained_interval=1), speaks_5=True) as cloud,
        Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway,
    ):
        publish(gateway.mqtt_port, numbered(0, 300), retain=True)
        wait_for_counts(gateway, throttled_topics=1, fault=None)
        time.sleep(60)
        wait_until(lambda: 'quota slows topic "plant/a"' in gateway.status_text(), "the warning")
        cloud.limits = Limits()
        wait_for_counts(gateway, lag_records=0, fault=None)


def test_a_dead_letter_of_a_bridge_is_not_the_mirrors(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", "mqtt", "--config", "max.message.bytes=5000")
        tables = bridge_table(cloud.port, **{"forward.message.max.bytes": 100})
        tables += table("mirror", {"name": "hq", "bootstrap": centre.bootstrap, "topics": ["mqtt"]})
        tables += 'compression = "none"\n'
        with Broker(tmp_path / "gateway", tables=tables) as gateway:
            publish(gateway.mqtt_port, [("plant/a", bytes(200))] * 2)
            wait_until(lambda: "could not forward 2" in gateway.status_text(), "the warning")
            assert "mirror hq could not" not in gateway.status_text()
            publish(gateway.mqtt_port, [("office/a", bytes(10_000))])
            wait_until(lambda: "hq could not deliver 1 record," in gateway.status_text(), "it")


def test_no_secret_in_an_address_is_shown(tmp_path):
    address = "ws://127.0.0.1:1/mqtt?token=CANARY"
    mirror = {"name": "hq", "bootstrap": "127.0.0.1:1", "proxy.url": "http://127.0.0.1:1/?CANARY"}
    tables = bridge_table(0, address=address) + table("mirror", mirror)
    with Broker(tmp_path, tables=tables) as gateway:
        exported = export(gateway)
        texts = [exported, gateway.status_text(), gateway.cli("config", "show").stdout]
        texts += [gateway.admin("GET", path)[1] for path in ("/config", "/mqtt", "/mirrors")]
        assert apply(gateway, exported, "--dry-run")["changes"] == []
        assert "write the whole address" in refusal(gateway, exported.replace(":1/mqtt", ":2/mqtt"))
        for wrong in ("mqtt://h/?CANARY", "ws://h?CANARY", "ws://u:CANARY/x@h", "ws://h/?${CANARY"):
            texts.append(refusal(gateway, bridge_table(0, address=wrong)))
        bundle = tmp_path / "bundle.tar.gz"
        gateway.cli("support-bundle", "--config", gateway.config_file, bundle)
        with tarfile.open(bundle) as archive:
            texts += [archive.extractfile(member).read().decode() for member in archive]
        assert [text for text in [*texts, gateway.log()] if "CANARY" in text] == []
