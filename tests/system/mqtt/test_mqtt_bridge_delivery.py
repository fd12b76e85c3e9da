"""A bridge knows what has arrived: denials, retries, replays, retained messages and its will."""

import contextlib
import json
import os
import signal

import pytest

from support import Broker, wait_until
from support.forwarding import (
    LimitedBroker,
    bridge_table,
    numbered,
    retained_values,
    wait_for_counts,
)
from support.kafka import Connection
from support.mqtt_client import Client
from support.producers import publish
from support.relay import Relay
from support.secure import table as toml_table
from support.site_settings import apply, refusal, reload, reloadable

both_versions = pytest.mark.parametrize("version", ["5", "3.1.1"])


def status(gateway):
    return gateway.admin_json("/mqtt")["bridges"][0]


def wait_until_running(gateway):
    wait_until(lambda: status(gateway)["state"] == "running", "the connection")


def subscriber(port, topic, name="reader"):
    client = Client(port, name)
    client.subscribe(1, (topic, 1))
    return client


def take(client, count):
    return [client.message()[:2] for _ in range(count)]


def stored(gateway, topic="mqtt"):
    with Connection(gateway.bootstrap) as kafka:
        return [one.value for one in kafka.read(topic)]


def change(gateway, tables):
    gateway.tables = tables
    assert reload(gateway) is None
    wait_until_running(gateway)


@pytest.mark.default
def test_a_topic_that_mosquittos_acl_denies_waits_and_then_arrives(tmp_path, make_mosquitto):
    acl = tmp_path / "acl"
    acl.write_text("topic read #\ntopic write plant/a\n")
    # With an unlimited queue, Debian's Mosquitto closes the connection after each refusal.
    mosquitto = make_mosquitto(f"acl_file {acl}", "max_queued_messages 1000")
    reader = subscriber(mosquitto.port, "#")
    with Broker(tmp_path, tables=bridge_table(mosquitto.port)) as gateway:
        publish(gateway.mqtt_port, [*numbered(0, 200, "plant/b"), *numbered(0, 20)])
        assert take(reader, 20) == numbered(0, 20)
        wait_for_counts(gateway, messages=20, denied_topics=1)
        wait_until(lambda: '"plant/b" (not authorized' in gateway.status_text(), "the warning")
        acl.write_text("topic #\n")
        mosquitto.process.send_signal(signal.SIGHUP)
        wait_for_counts(gateway, denied_topics=0, dead_letters=0, lag_records=0)
        # A trial that spans the change of the ACL repeats some.
        arrived = take(reader, status(gateway)["forward"]["messages"] - 20)
        assert list(dict.fromkeys(arrived[::-1]))[::-1] == numbered(0, 200, "plant/b")


def test_dead_letters_are_retried_once_with_the_present_settings(tmp_path, make_mosquitto):
    small, large = make_mosquitto("message_size_limit 5"), make_mosquitto()
    with Broker(tmp_path, {"shards": 2}, bridge_table(small.port)) as gateway:
        letters = [("plant/a", b"replaced"), ("plant/b", b"current")]
        publish(gateway.mqtt_port, [*letters, ("plant/a", b"new")], retain=True)
        wait_for_counts(gateway, messages=1, dead_letters=2, lag_records=0)
        gateway.cli("mqtt", "retry", "cloud")
        wait_for_counts(gateway, messages=1, dead_letters=4)
        small.stop()
        queued = json.loads(gateway.cli("mqtt", "retry", "cloud", "--output=json").stdout)
        assert [(one["topic"], one["records"]) for one in queued] == [("mqtt.dead-letter", 2)]
        gateway.kill()
        reader = subscriber(large.port, "#")
        gateway.tables = bridge_table(large.port, **{"forward.prefix": "n/"})
        gateway.start()
        # A new destination also gets the retained messages.
        retained = {"n/plant/a": b"new", "n/plant/b": b"current"}
        retried = [(f"n/{topic}", payload) for topic, payload in letters]
        wait_until(lambda: retained_values(large.port) == retained, "the retained values")
        arrived = []
        with contextlib.suppress(TimeoutError):
            while True:
                arrived.append(reader.message(2)[:2])
        assert set(arrived) == {*retried, *retained.items()}
        assert arrived.count(retried[0]) == 1
        gateway.cli("mqtt", "retry", "cloud", "--topic=mqtt")
        assert retained_values(large.port) == retained
        assert reader.is_quiet()


@pytest.mark.default
def test_a_replay_sends_history_again(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway:
        publish(gateway.mqtt_port, numbered(0, 30))
        wait_for_counts(gateway, messages=30, lag_records=0)
        replay = ("mqtt", "replay", "cloud")
        assert "30 records would" in gateway.cli(*replay, "--from=-1h", "--dry-run").stderr
        gateway.cli(*replay, "--topic=mqtt", "--from=20", "--wait")
        assert [one[:2] for one in cloud.arrivals] == numbered(0, 30) + numbered(20, 30)
        for path, code in [
            ("other/retry", 404),
            ("cloud/retry/mqtt", 404),
            ("cloud/replay?offset=5", 400),
            ("cloud/replay/mqtt?offset=0&partition=9", 404),
        ]:
            assert gateway.admin("POST", f"/mqtt/bridges/{path}")[0] == code, path


@pytest.mark.parametrize("key", ["address", "forward.prefix", "forward"])
def test_a_setting_that_changes_back_leaves_no_hole(tmp_path, key):
    def both(first):
        return numbered(first, first + 5) + numbered(first, first + 5, "plant/b")

    with LimitedBroker() as cloud, LimitedBroker() as other:
        right = {"forward": ["plant/a", "plant/b"]}
        wrong = {"address": f"127.0.0.1:{other.port}", "forward": ["plant/a"]}.get(key, "typo/")
        with reloadable(Broker(tmp_path, tables=bridge_table(cloud.port, **right))) as gateway:
            for first, keys in [(0, right | {key: wrong}), (5, right)]:
                publish(gateway.mqtt_port, both(first))
                wait_for_counts(gateway, lag_records=0)
                change(gateway, bridge_table(cloud.port, **keys))
            publish(gateway.mqtt_port, both(10))
            wait_for_counts(gateway, lag_records=0)
            arrived = [one[:2] for one in cloud.arrivals if one.topic.startswith("plant")]
            assert arrived == both(0) + both(5) + both(10)
            assert "10 records back" in gateway.status_text()


@both_versions
def test_changed_filters_and_names_neither_linger_nor_loop(tmp_path, make_mosquitto, version):
    mosquitto = make_mosquitto()

    def table(*filters, **keys):
        return bridge_table(mosquitto.port, filters=filters, **keys | {"protocol.version": version})

    with reloadable(Broker(tmp_path, {"shards": 2}, table("old", "plant/#"))) as gateway:
        wait_until_running(gateway)
        change(gateway, table("plant/#"))
        publish(mosquitto.port, [("old", b"unwanted"), ("plant/valve", b"command")])
        wait_for_counts(gateway, loops=1)
        assert stored(gateway) == [b"command"]
        change(gateway, table("plant/#", name="renamed"))
        publish(mosquitto.port, [("plant/valve", b"next")])
        wait_for_counts(gateway, loops=1, messages=0)
        assert stored(gateway) == [b"command", b"next"]


@both_versions
def test_retained_messages_of_the_broker_stay_retained(tmp_path, make_mosquitto, version):
    mosquitto = make_mosquitto()
    publish(mosquitto.port, [("state/a", b"on"), ("state/b", b"on")], retain=True)
    tables = bridge_table(mosquitto.port, filters=["state/#"], **{"protocol.version": version})
    with Broker(tmp_path, tables=tables) as gateway:
        wait_until_running(gateway)
        publish(mosquitto.port, [("state/a", b"off"), ("state/b", b"")], retain=True)
        publish(mosquitto.port, [("state/c", b"passing")])
        wait_until(lambda: status(gateway)["acknowledged"] == 5, "the messages")
        gateway.stop()
        gateway.start()
        wait_until_running(gateway)
        publish(mosquitto.port, [("state/c", b"end")])
        wait_until(lambda: b"end" in stored(gateway), "the last message")
        assert len(stored(gateway)) == 6
        mosquitto.stop()
        gateway.kill()
        gateway.start()
        late = subscriber(gateway.mqtt_port, "#")
        assert late.message()[:4] == ("state/a", b"off", 1, True)
        assert late.is_quiet()


@pytest.mark.parametrize("versions", [("5", "5"), ("3.1.1", "3.1.1"), ("3.1.1", "5")])
def test_its_own_retained_messages_do_not_return(tmp_path, make_mosquitto, versions):
    mosquitto = make_mosquitto("persistence true")
    before, after = ({"protocol.version": version} for version in versions)
    with Broker(tmp_path, tables=bridge_table(mosquitto.port, **before)) as gateway:
        topics = ["plant/same", "plant/changed", "plant/cleared", "plant/theirs"]
        publish(gateway.mqtt_port, [(topic, b"old") for topic in topics], retain=True)
        wait_for_counts(gateway, messages=4, lag_records=0)
        publish(mosquitto.port, [("plant/theirs", b"news")], retain=True)
        mosquitto.stop()
        publish(gateway.mqtt_port, [("plant/changed", b"new"), ("plant/cleared", b"")], retain=True)
        gateway.kill()
        mosquitto.start()
        gateway.tables = bridge_table(mosquitto.port, filters=["plant/#"], **after)
        gateway.start()
        wait_for_counts(gateway, messages=2)
        publish(mosquitto.port, [("plant/end", b"end")])
        wait_until(lambda: b"end" in stored(gateway), "the last message")
        # In 3.1.1 it could as well be an old value of the site, from a backup of the broker.
        news = [b"news"] * (versions[1] == "5")
        assert stored(gateway)[4:] == [b"new", b"", *news, b"end"]


@both_versions
def test_the_will_tells_of_an_end_but_not_of_a_reload(tmp_path, make_mosquitto, version):
    mosquitto, keys = make_mosquitto(), {"will.topic": "sites/7", "protocol.version": version}
    reader = subscriber(mosquitto.port, "sites/#")
    with reloadable(Broker(tmp_path, tables=bridge_table(mosquitto.port, **keys))) as gateway:
        wait_until_running(gateway)
        change(gateway, bridge_table(mosquitto.port, **keys, forward=["other"]))
        gateway.kill()
        gateway.start()
        wait_until_running(gateway)
        gateway.stop()
    assert b"".join(payload for _, payload in take(reader, 5)) == b"11010"
    assert take(subscriber(mosquitto.port, "#", "late"), 1) == [("sites/7", b"0")]


def test_a_broker_without_retained_messages_gets_them_plain_and_no_will(tmp_path, make_mosquitto):
    mosquitto = make_mosquitto("retain_available false")
    reader = subscriber(mosquitto.port, "plant/#")
    with Broker(tmp_path, tables=bridge_table(mosquitto.port, **{"will.topic": "s"})) as gateway:
        publish(gateway.mqtt_port, numbered(0, 1), retain=True)
        assert take(reader, 1) == numbered(0, 1)
        assert "will.retain = false" in status(gateway)["error"]


def test_reloads_under_load_repeat_nothing_and_leave_no_connection(tmp_path):
    with LimitedBroker(speaks_5=True) as cloud, reloadable(Broker(tmp_path)) as gateway:
        descriptors = []
        for turn in range(60):
            publish(gateway.mqtt_port, numbered(turn * 50, (turn + 1) * 50))
            change(gateway, bridge_table(cloud.port, **{"keep.alive.seconds": 30 + turn}))
            descriptors.append(len(os.listdir(f"/proc/{gateway.process.pid}/fd")))
        wait_for_counts(gateway, lag_records=0)
        assert [one[:2] for one in cloud.arrivals] == numbered(0, 3000)
        assert descriptors[-1] < descriptors[10] + 10


def test_applying_tries_the_broker_first_and_names_the_effect(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path) as gateway:
        cloud.is_up = False
        assert "bridge cloud cannot connect" in refusal(gateway, bridge_table(cloud.port))
        cloud.is_up = True
        publish(gateway.mqtt_port, numbered(0, 3))
        assert "all stored messages" in str(apply(gateway, bridge_table(cloud.port)))
        wait_for_counts(gateway, messages=3)


def test_forwarding_continues_while_inbound_messages_cannot_be_stored(tmp_path, make_mosquitto):
    mosquitto = make_mosquitto()
    transform = {"name": "t", "builtin": "keep", "var.FIELDS": "n", "input.topic": "down"}
    tables = bridge_table(mosquitto.port, filters=["down"])
    tables += toml_table("transform", transform | {"on": "ingest"})
    with Broker(tmp_path, {"mqtt.rules": "down -> down"}, tables) as gateway:
        wait_until_running(gateway)
        gateway.cli("transform", "pause", "t")
        commands = [b'{"n":%d,"pad":"%s"}' % (number, b"x" * 50_000) for number in range(15)]
        publish(mosquitto.port, [("down", one) for one in commands])
        wait_until(lambda: status(gateway)["state"] == "paused", "the pause")
        publish(gateway.mqtt_port, numbered(0, 200))
        wait_for_counts(gateway, messages=200)
        gateway.cli("transform", "resume", "t")
        wait_until(lambda: status(gateway)["stored"] >= 15, "the commands")
        assert [json.loads(one)["n"] for one in stored(gateway, "down")] == list(range(15))


@pytest.mark.parametrize("cause", ["acl", "size"])
def test_a_close_after_each_refusal_does_not_hold_other_topics(tmp_path, make_mosquitto, cause):
    acl = tmp_path / "acl"
    acl.write_text("topic read #\ntopic write plant/a\n")
    limit = {"acl": f"acl_file {acl}", "size": "message_size_limit 5"}[cause]
    mosquitto = make_mosquitto(limit, "max_queued_messages 0")
    reader = subscriber(mosquitto.port, "#")
    with Broker(tmp_path, tables=bridge_table(mosquitto.port)) as gateway:
        refused = [(f"plant/b{number}", b"refused") for number in range(15)]
        publish(gateway.mqtt_port, [*refused, *numbered(0, 3)])
        assert take(reader, 3) == numbered(0, 3)
        wait_for_counts(gateway, **{{"acl": "denied_topics", "size": "dead_letters"}[cause]: 15})


def test_an_inbound_message_that_fits_no_topic_is_skipped(tmp_path, make_mosquitto):
    mosquitto = make_mosquitto()
    table = bridge_table(mosquitto.port, filters=["cmd/#"])
    with Broker(tmp_path, {"message.max.bytes": 10_000}, table) as gateway:
        wait_until_running(gateway)
        reader = subscriber(gateway.mqtt_port, "#")
        publish(mosquitto.port, [("cmd/a", bytes(20_000)), ("cmd/a", b"next")])
        assert take(reader, 1) == [("cmd/a", b"next")]
        assert stored(gateway, "mqtt.dead-letter") == [None]
        wait_until(lambda: "bridge cloud skipped" in gateway.status_text(), "the warning")


def test_both_sides_retain_the_same_value_after_an_outage(tmp_path, make_mosquitto, request):
    mosquitto = make_mosquitto()
    link = Relay(f"127.0.0.1:{mosquitto.port}")
    request.addfinalizer(link.close)
    table = bridge_table(0, address=link.bootstrap, filters=["plant/#"])
    with Broker(tmp_path, tables=table) as gateway:
        wait_until_running(gateway)
        link.cut()
        publish(mosquitto.port, [("plant/a", b"centre")], retain=True)
        publish(gateway.mqtt_port, [("plant/a", b"site")], retain=True)
        wait_for_counts(gateway, lag_records=1)
        link.mend()
        wait_until(lambda: status(gateway)["acknowledged"] == 1, "the centre's message")
        wait_for_counts(gateway, messages=1)
        assert stored(gateway) == [b"site", b"centre"]
        for port in (mosquitto.port, gateway.mqtt_port):
            assert take(subscriber(port, "#"), 1) == [("plant/a", b"site")]
