"""A command reaches its own topic, and never too late."""

import time

import pytest

from support import Broker, wait_until
from support.device_commands import (
    RULE,
    TOPIC,
    commands_until,
    mirror_table,
    send,
    wait_until_copied,
)
from support.forwarding import bridge_table, retained_values, wait_for_counts
from support.mirror import read_messages
from support.mqtt_client import Client
from support.producers import deliver, publish
from support.relay import Relay
from support.rules import receive, session
from support.wall_clock import WallClock


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as broker:
        for topic in (TOPIC, "plant.mqtt"):
            broker.cli("topic", "create", topic)
        yield broker


def gateway_of(directory, centre, rule, **keys):
    return Broker(
        directory / "gateway", {"mqtt.publish.rules": rule}, mirror_table(centre.bootstrap, **keys)
    )


@pytest.mark.parametrize("clock_error", [0, -3 * 3600, 3 * 3600])
def test_a_command_expires_during_an_outage_whatever_the_clock_shows(tmp_path, centre, clock_error):
    clock = WallClock(tmp_path)
    with gateway_of(tmp_path, centre, f"{RULE} expiry=10m") as gateway:
        valve = session(gateway, "valve", "cmd/valve")
        send(centre, "first")
        commands_until(valve, "first")
        gateway.stop()
        deliver(centre, TOPIC, [b"stale"], key=b"valve", timestamp=int(time.time() - 3600) * 1000)
        send(centre, "fresh")
        clock.boot(clock_error)
        gateway.start(variables=clock.environment)
        assert commands_until(session(gateway, "valve"), "fresh") == ["fresh"]
        assert gateway.admin_json("/mqtt")["deliveries_expired"] == 1
        wait_until(lambda: "a command that has expired" in gateway.status_text(), "the warning")


@pytest.mark.parametrize("prefix", ["", "$share/valves/"])
def test_a_command_expires_in_an_offline_session(tmp_path, centre, prefix):
    with gateway_of(tmp_path, centre, f"{RULE} expiry=2s") as gateway:
        session(gateway, "valve", f"{prefix}cmd/valve").disconnect()
        send(centre, "stale")
        wait_until_copied(gateway, 1)
        time.sleep(3)
        valve = session(gateway, "valve")
        publish(gateway.mqtt_port, [("cmd/valve", b"local")])
        assert commands_until(valve, "local") == ["local"]
        wait_until(
            lambda: gateway.metrics().total("sluice_mqtt_deliveries_expired_total") == 1,
            "the count",
        )


@pytest.mark.parametrize("headers", ["binary", "text"])
def test_only_a_topic_without_a_client_overrides_the_rule(tmp_path, centre, headers):
    with gateway_of(tmp_path, centre, f"{TOPIC} -> plant/{{key}}", headers=headers) as gateway:
        panel = session(gateway, "panel", "#")
        Client(gateway.mqtt_port, "boiler").publish("plant/temperature", b"91")
        assert receive(panel, 1) == [("plant/temperature", b"91")]
        [reading] = wait_until(lambda: read_messages(centre.bootstrap, "plant.mqtt"), "the reading")
        inherited = dict(reading.headers())
        changed = inherited | {"mqtt.topic": b"horn"}
        for copied in (inherited, sorted(inherited.items()), changed):
            deliver(centre, TOPIC, [b"65"], key=b"set", headers=copied)
            assert panel.message()[:3] == ("plant/set", b"65", 1)
        del changed["mqtt.client"]
        deliver(centre, TOPIC, [b"on"], key=b"set", headers=changed)
        assert receive(panel, 1) == [("horn", b"on")]


@pytest.mark.default
@pytest.mark.parametrize("prefix", ["cmd/", ""])
def test_a_local_program_may_inherit_the_topic_or_replace_it(tmp_path, prefix):
    settings = {"mqtt.publish.rules": f"out -> {prefix}{{key}}", "shards": 2}
    with Broker(tmp_path, settings) as gateway:
        gateway.cli("topic", "create", "out")
        publish(gateway.mqtt_port, [("plant/temperature", b"91")])
        panel = session(gateway, "panel", "#")
        [reading] = read_messages(gateway.bootstrap, "mqtt")
        own_topic = {"mqtt.topic": b"horn"}
        for headers, topic in [
            (reading.headers(), f"{prefix}set"),
            (dict(reading.headers()) | own_topic, f"{prefix}set"),
            ([*reading.headers(), *own_topic.items()], "horn"),
            (own_topic, "horn"),
        ]:
            deliver(gateway, "out", [b"on"], key=b"set", headers=headers)
            assert receive(panel, 1) == [(topic, b"on")], headers


@pytest.mark.parametrize(("option", "topic"), [("topic=header", "meters/gas"), ("", "remote/gas")])
def test_the_messages_of_another_site_keep_their_topics_only_with_the_option(
    tmp_path, centre, option, topic
):
    target = "north.meters"
    centre.cli("topic", "create", target)
    north = Broker(
        tmp_path / "north",
        {"mqtt.rules": "meters/+ -> meters key={1}"},
        mirror_table(centre.bootstrap, site="north", target=target, topics=["meters"]),
    )
    keys = {"downlink.topics": [target]}
    rule = f"{target} -> remote/{{key}} {option}"
    with gateway_of(tmp_path, centre, rule, **keys) as gateway, north:
        panel = session(gateway, "panel", "#")
        publish(north.mqtt_port, [("meters/gas", b"7")])
        assert receive(panel, 1) == [(topic, b"7")]


@pytest.mark.parametrize("version", [pytest.param("5", marks=pytest.mark.default), "3.1.1"])
def test_a_live_only_filter_drops_an_outage_and_the_state_is_published(
    tmp_path, make_mosquitto, version
):
    mosquitto = make_mosquitto()
    inverter = Client(mosquitto.port, "inverter", keep_alive=0)
    inverter.subscribe(1, ("#", 1))
    relay = Relay(f"127.0.0.1:{mosquitto.port}")
    relay.cut()
    keys = {"forward": ["W/# qos=0", "plant/#"], "client.id": "gw", "protocol.version": version}
    state = "$SYS/broker/connection/gw/state"
    with Broker(tmp_path / "gateway", {"shards": 2}, bridge_table(relay.port, **keys)) as gateway:
        wait_until(lambda: retained_values(gateway.mqtt_port, state) == {state: b"0"}, "the state")
        panel = session(gateway, "panel", "$SYS/broker/connection/+/state")
        for outage_count in (1, 2):
            assert receive(panel, 1) == [(state, b"0")]
            publish(gateway.mqtt_port, [("W/relay", b"stale"), ("plant/a", b"kept")])
            wait_for_counts(gateway, dropped=outage_count)
            relay.mend()
            assert receive(panel, 1) == [(state, b"1")]
            assert inverter.message()[:3] == ("plant/a", b"kept", 1)
            publish(gateway.mqtt_port, [("W/relay", b"live")])
            assert inverter.message()[:3] == ("W/relay", b"live", 0)
            wait_for_counts(gateway, in_flight=0)
            relay.cut()
        assert receive(panel, 1) == [(state, b"0")]
        publish(gateway.mqtt_port, [("W/mode", b"old"), ("W/mode", b"current")], retain=True)
        wait_for_counts(gateway, dropped=4)
        relay.mend()
        assert receive(inverter, 1) == [("W/mode", b"current")]
    relay.close()
