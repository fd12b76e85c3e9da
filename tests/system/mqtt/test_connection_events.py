"""`mqtt.events.topic` on a single node: the last record of a key says whether it is connected."""

import json
import shutil
import time
from functools import partial

import pytest

from support import Broker, http_ingest, site_settings, wait_until
from support.connection_events import SETTINGS, TOPIC, expect, histories, online, records
from support.flows import flow, wait_for_flow, warnings
from support.live import stalled
from support.mqtt_client import Client, packet
from support.producers import publish
from support.secure import PASSWORD, SecureMqtt, Site, table
from support.transforms import deploy_builtin

FLASH = SETTINGS | {"storage.flash": "on"}


def flushes(broker):
    return broker.metrics().total("sluice_storage_journal_commits_total")


def with_short_timeouts(broker):
    broker.environment["SLUICE_TEST_TIMEOUT_DIVISOR"] = "10"
    return broker


def wait_for_checkpoint(broker, client_id):
    def is_saved():
        keys = [record.key for record in records(broker, "__mqtt_sessions")]
        return f"O{TOPIC}\0{client_id}".encode() in keys

    wait_until(is_saved, f"the checkpoint of {client_id}")


@pytest.mark.default
def test_each_end_has_its_reason_also_after_a_stop_and_a_crash(tmp_path):
    with Broker(tmp_path, SETTINGS | {"shards": 2, "memory": "260M"}) as broker:
        connect = partial(Client, broker.mqtt_port)
        silent = connect("silent", keep_alive=1)
        connect("polite").disconnect()
        connect("cut").close()
        connect("broken").send(packet(0x00, b""))
        twins = [connect("twin"), connect("twin")]
        silent.ends()
        broker.stop()
        broker.start()
        expected = {
            "silent": ["connected", "keep_alive"],
            "polite": ["connected", "client"],
            "cut": ["connected", "socket_closed"],
            "broken": ["connected", "error"],
            "twin": ["connected", "takeover", "connected", "broker_stop"],
        }
        expect(partial(records, broker), expected)
        assert b"the broker stopped" in records(broker)[-1].value

        twins += [connect("gone"), connect("back"), connect("")]
        wait_until(lambda: len(online(records(broker))) == 3, "three clients")
        [generated] = online(records(broker)) - {"gone", "back"}
        broker.kill()
        broker.start()
        twins.append(connect("back"))
        expected["gone"] = ["connected", "broker_stop"]
        expected["back"] = ["connected", "broker_stop", "connected"]
        expected[generated] = ["connected", "broker_stop", "tombstone"]
        expect(partial(records, broker), expected)


def test_a_stalled_disk_delays_no_connection_and_loses_no_event(tmp_path, on_faulty_disk):
    with on_faulty_disk(Broker(tmp_path, SETTINGS)) as broker:
        records(broker)
        with stalled(broker):
            for _ in range(50):
                Client(broker.mqtt_port, "boiler").disconnect()
            client = Client(broker.mqtt_port, "boiler")
            assert flow(broker, "events", TOPIC)["passed"] == 0
        expect(partial(records, broker), {"boiler": ["connected", "client"] * 50 + ["connected"]})
        assert client.is_quiet()


def test_a_record_names_the_login_and_a_refused_client_has_none(tmp_path):
    with Site(tmp_path, SETTINGS) as site:
        site.add_user("ada")
        site.allow("ada", "write", "--mqtt", "#")
        SecureMqtt(site, "ada", "intruder", password="wrong-password").close()
        before_ms = time.time() * 1000
        client = SecureMqtt(site, "ada", 'böiler "1"')
        [record] = wait_until(partial(records, site), "an event")
        value = json.loads(record.value)
        assert isinstance(value.pop("run"), int)
        assert value == {
            "event": "connected",
            "client_id": record.key.decode(),
            "user": "ada",
            "address": "{}:{}".format(*client.socket.getsockname()),
            "listener": "mqtt",
        }
        assert record.key.decode() == 'böiler "1"' and PASSWORD.encode() not in record.value
        assert before_ms - 5 <= record.timestamp <= time.time() * 1000


def test_takeovers_between_shards_keep_their_order(tmp_path):
    with Broker(tmp_path, SETTINGS | {"shards": 3, "memory": "400M"}) as broker:
        clients = [Client(broker.mqtt_port, f"twin-{number % 3}") for number in range(300)]
        history = ["connected", "takeover"] * 99 + ["connected"]
        expect(partial(records, broker), {f"twin-{number}": history for number in range(3)})
        assert clients[-1].is_quiet()


@pytest.mark.default
def test_turning_it_off_and_on_corrects_the_list(tmp_path):
    with site_settings.reloadable(Broker(tmp_path, {"shards": 2, "memory": "260M"})) as broker:
        stays, leaves = (Client(broker.mqtt_port, name) for name in ("stays", "leaves"))
        assert "__mqtt_sessions" not in broker.cli("topic", "list", "--internal").stdout
        broker.settings |= SETTINGS
        assert site_settings.reload(broker) is None
        expect(partial(records, broker), {"stays": ["ongoing"], "leaves": ["ongoing"]})

        site_settings.apply(broker, 'mqtt.events.topic = "elsewhere"')
        wait_until(lambda: len(online(records(broker, "elsewhere"))) == 2, "the other topic")
        leaves.disconnect()
        site_settings.apply(broker, 'mqtt.events.topic = "off"')
        comes = Client(broker.mqtt_port, "comes")
        Client(broker.mqtt_port, "unseen").disconnect()
        assert all(
            row["kind"] != "events" for row in broker.admin_json("/status?flows=true")["flows"]
        )

        site_settings.apply(broker, f'mqtt.events.topic = "{TOPIC}"')
        expected = {
            "stays": ["ongoing"] * 2,
            "leaves": ["ongoing", "unknown"],
            "comes": ["ongoing"],
        }
        expect(partial(records, broker), expected)
        assert stays.is_quiet() and comes.is_quiet()


@pytest.mark.default
def test_the_centre_learns_of_a_crash_after_the_local_record_is_gone(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TOPIC, "--config", "cleanup.policy=compact")
        keys = {"name": "hq", "bootstrap": [centre.bootstrap], "topics": [TOPIC]}
        mirror = table("mirror", keys | {"target": "{topic}"})
        with Broker(tmp_path / "gateway", SETTINGS, mirror) as gateway:
            clients = [Client(gateway.mqtt_port, "boiler"), Client(gateway.mqtt_port, "")]
            wait_until(lambda: len(online(records(centre))) == 2, "both clients at the centre")
            [generated] = online(records(centre)) - {"boiler"}
            wait_for_checkpoint(gateway, generated)
            gateway.cli("topic", "trim", TOPIC, "--offset", len(clients))
            gateway.kill()
            gateway.start()
            history = ["connected", "broker_stop"]
            expect(
                partial(records, centre), {"boiler": history, generated: [*history, "tombstone"]}
            )


def test_the_record_of_an_open_connection_returns_after_its_deletion(tmp_path):
    with with_short_timeouts(Broker(tmp_path, SETTINGS)) as broker:
        client = Client(broker.mqtt_port, "boiler")
        expect(partial(records, broker), {"boiler": ["connected"]})
        broker.cli("topic", "trim", TOPIC, "--offset", 1)
        expect(partial(records, broker), {"boiler": ["ongoing"]})
        broker.cli("topic", "delete", TOPIC)
        wait_for_flow(broker, "events", TOPIC, passed=3)
        client.disconnect()
        expect(partial(records, broker), {"boiler": ["ongoing", "client"]})


def test_devices_cannot_write_to_the_topic_but_to_its_neighbours(tmp_path):
    broker = Broker(tmp_path, SETTINGS | {"mqtt.rules": "to/+ -> {1}"})
    http = http_ingest.Http(http_ingest.listen(broker))
    with broker:
        Client(broker.mqtt_port, "will", will=(f"to/{TOPIC}", b"forged", 1, False)).close()
        publish(broker.mqtt_port, [(f"to/{TOPIC}", "forged"), (f"to/{TOPIC}2", "fine")])
        assert http.post(f"/topics/{TOPIC}", "forged").status == 403
        assert http.post(f"/topics/{TOPIC}2", "fine").status == 200
        wait_until(lambda: len(records(broker, "mqtt")) == 2, "both messages in the catch-all")
        assert [record.value for record in records(broker, f"{TOPIC}2")] == [b"fine"] * 2
        assert all(record.value != b"forged" for record in records(broker))


def test_a_topic_that_is_invalid_or_has_another_writer_is_refused(tmp_path):
    keys = {"name": "hot", "builtin": "filter", "input.topic": "in", "output.topics": [TOPIC]}
    downlink = {
        "name": "hq",
        "bootstrap": ["127.0.0.1:9"],
        "topics": [],
        "downlink.topics": [TOPIC],
    }
    writers = {
        f'mqtt.rules = ["a/# -> {TOPIC}"]': "the rule",
        table("transform", keys | {"var.WHERE": "celsius > 80"}): "transform hot",
        table("mirror", downlink): "the downlink of mirror hq",
    }
    with Broker(tmp_path) as broker:
        for name in ('"a/b"', '""', '"mqtt"', '"__mqtt_sessions"', "true"):
            error = site_settings.refusal(broker, f"mqtt.events.topic = {name}", "--force")
            assert "mqtt.events.topic" in error, error
        for text, writer in writers.items():
            error = site_settings.refusal(
                broker, f'mqtt.events.topic = "{TOPIC}"\n{text}', "--force"
            )
            assert writer in error and "a topic of their own" in error, error


def test_without_a_listener_the_key_warns_and_the_list_is_still_corrected(tmp_path):
    with Broker(tmp_path, SETTINGS) as broker:
        client = Client(broker.mqtt_port, "boiler")
        expect(partial(records, broker), {"boiler": ["connected"]})
        assert "has no effect" not in broker.log()
        broker.kill()
        client.close()
        broker.settings["mqtt.listen"] = "off"
        broker.start()
        expect(partial(records, broker), {"boiler": ["connected", "broker_stop"]})
        assert "mqtt.events.topic has no effect" in broker.log()


def test_a_redaction_on_ingest_applies_to_events(tmp_path):
    with Broker(tmp_path, SETTINGS) as broker:
        records(broker)
        deploy_builtin(broker, "private", "redact", f"--on ingest -i {TOPIC} --var FIELDS=address")
        client = Client(broker.mqtt_port, "boiler")
        expect(partial(records, broker), {"boiler": ["connected"]})
        broker.kill()
        broker.start()
        expect(partial(records, broker), {"boiler": ["connected", "broker_stop"]})
        assert [json.loads(record.value)["address"] for record in records(broker)] == [None] * 2
        client.close()


def test_events_wait_while_the_topic_refuses_them(tmp_path):
    with with_short_timeouts(Broker(tmp_path, SETTINGS)) as broker:
        records(broker)
        broker.cli("topic", "alter", TOPIC, "--set", "max.message.bytes=100")
        Client(broker.mqtt_port, "boiler").disconnect()
        client = Client(broker.mqtt_port, "boiler")
        wait_for_flow(broker, "events", TOPIC, state="warning", waiting=3)
        assert "mqtt events" in [finding["name"] for finding in warnings(broker)]
        broker.cli("topic", "alter", TOPIC, "--set", "max.message.bytes=100000")
        expect(partial(records, broker), {"boiler": ["connected", "client", "connected"]})
        wait_for_flow(broker, "events", TOPIC, state="ok", waiting=0)
        assert client.is_quiet()


@pytest.mark.default
def test_on_flash_a_stop_stores_the_events_that_wait(tmp_path):
    with Broker(tmp_path, FLASH) as broker:
        sensor = Client(broker.mqtt_port, "sensor")
        expect(partial(records, broker), {"sensor": ["connected"]})
        Client(broker.mqtt_port, "visitor").disconnect()
        broker.stop()
        broker.start()
        expected = {"sensor": ["connected", "broker_stop"], "visitor": ["connected", "client"]}
        expect(partial(records, broker), expected)
        assert b"the broker stopped" in records(broker)[-1].value
        sensor.close()


def forwarding(centre, **keys):
    return table("mirror", {"name": "hq", "bootstrap": centre.bootstrap, "topics": [TOPIC]} | keys)


@pytest.mark.timed
@pytest.mark.parametrize("settings", [FLASH, SETTINGS | {"shards": 2, "memory": "260M"}])
def test_a_stop_forwards_its_events_without_the_linger(tmp_path, settings):
    with Broker(tmp_path / "centre") as centre:
        mirror = forwarding(centre, **{"linger.ms": 5000})
        with Broker(tmp_path / "gateway", settings, mirror) as gateway:
            door = Client(gateway.mqtt_port, "door")
            wait_until(lambda: online(records(centre)), "the client at the centre")
            gateway.stop()
            assert histories(records(centre)) == {"door": ["connected", "broker_stop"]}
            door.close()


@pytest.mark.default
def test_the_run_ends_the_connections_that_a_new_card_does_not_know(tmp_path):
    def listed():
        shown = centre.cli("consume", "sluice-fleet", "-e", "-f", "%v\\n", check=False).stdout
        run = shown and json.loads(shown.splitlines()[-1]).get("events_run")
        last = {record.key: json.loads(record.value) for record in records(centre)}
        current = {key: value for key, value in last.items() if value["run"] == run}
        return [key for key, value in current.items() if value["event"] == "connected"]

    with Broker(tmp_path / "centre") as centre:
        mirror = forwarding(centre, **{"status.interval": "1h"})
        with Broker(tmp_path / "gateway", SETTINGS, mirror) as gateway:
            clients = [Client(gateway.mqtt_port, "old")]
            wait_until(lambda: listed() == [b"old"], "the client at the centre")
            assert "{site}" in gateway.cli("status", check=False).stdout
            gateway.kill()
            shutil.rmtree(gateway.data_dir)
            gateway.start()
            wait_until(lambda: not listed(), "the end of the run")
            clients.append(Client(gateway.mqtt_port, "new"))
            wait_until(lambda: listed() == [b"new"], "the new client at the centre")


@pytest.mark.parametrize("pause_seconds", [0, 0.2])
def test_on_flash_events_alone_flush_once_in_ten_seconds(tmp_path, pause_seconds):
    with Broker(tmp_path, FLASH) as broker:
        records(broker)
        clients = {}
        time.sleep(2)
        before = flushes(broker)
        started = time.monotonic()
        number = 0
        while time.monotonic() < started + 32:
            number += 1
            client_id = f"device-{number % 301}"
            if client_id in clients:
                clients.pop(client_id).disconnect()
            else:
                clients[client_id] = Client(broker.mqtt_port, client_id, keep_alive=0)
            time.sleep(pause_seconds + 0.001)
        assert 2 <= flushes(broker) - before <= 4
        wait_for_flow(broker, "events", TOPIC, waiting=0, state="ok")
        assert online(records(broker)) == set(clients)
        assert not warnings(broker)
        row = flow(broker, "events", TOPIC)
        assert row["passed"] + row["missed"] == number
        assert len(histories(records(broker))) == min(number, 301)


def test_a_mirror_that_starts_from_now_gets_the_connected_clients(tmp_path):
    gateway = with_short_timeouts(Broker(tmp_path / "gateway", SETTINGS))
    with Broker(tmp_path / "centre") as centre, gateway:
        centre.cli("topic", "create", TOPIC)
        Client(gateway.mqtt_port, "gone").disconnect()
        stable = Client(gateway.mqtt_port, "stable", keep_alive=0)
        wait_until(lambda: len(records(gateway)) == 3, "the events")
        keys = {"name": "hq", "bootstrap": centre.bootstrap, "topics": [TOPIC], "start": "latest"}
        settings = f'mqtt.events.topic = "{TOPIC}"\n' + table("mirror", keys)
        site_settings.apply(gateway, settings, "--force")
        wait_until(lambda: online(records(centre)) == {"stable"}, "the client at the centre")
        assert len(records(centre)) == 1 and stable.is_quiet()


@pytest.mark.default
def test_a_name_that_is_only_claimed_is_no_user(tmp_path):
    with Broker(tmp_path, SETTINGS) as broker:
        Client(broker.mqtt_port, "pump", user="pump", password="a guess").disconnect()
        expect(partial(records, broker), {"pump": ["connected", "client"]})
        assert [json.loads(record.value).get("user") for record in records(broker)] == [None, None]
