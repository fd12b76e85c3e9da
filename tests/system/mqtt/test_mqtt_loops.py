"""Brokers that fetch from each other: every message once, and nobody from himself."""

import json
import urllib.request

import pytest

from support.mosquitto import table
from support.mqtt_client import Client
from support.relay import Relay
from support.bridges import bridge, publish, stored, until


def subscriptions(broker, client_id):
    """How many subscriptions a client of the gateway has; 0 while it is not connected."""
    with urllib.request.urlopen(f"http://127.0.0.1:{broker.admin_port}/mqtt", timeout=5) as answer:
        clients = json.load(answer)["clients"]
    return sum(one["subscriptions"] for one in clients if one["client_id"] == client_id)


@pytest.mark.parametrize("version", ["mqttv311", "mqttv31"])
def test_a_mosquitto_that_bridges_to_the_gateway_gets_each_message_once(
        make_mosquitto, start_broker, version):
    """`topic # both` as people write it: nothing that asks for No Local."""
    broker = start_broker()
    mosquitto = make_mosquitto(
        "persistence true", "connection gateway", f"address 127.0.0.1:{broker.mqtt_port}",
        "topic # both 1", "remote_clientid site", "local_clientid bridge", "cleansession false",
        "restart_timeout 1", f"bridge_protocol_version {version}")
    until(lambda: subscriptions(broker, "site"))
    there, here = Client(mosquitto.port, "there"), Client(broker.mqtt_port, "here")
    for reader in (there, here):
        reader.subscribe(1, ("plant/#", 1))
    for source in (mosquitto.port, broker.mqtt_port):
        publish(source, "plant/a", f"from {source}", retain=True)
        # One that came back would stand before the next one.
        for reader in (there, here):
            assert reader.message()[:2] == ("plant/a", f"from {source}".encode())
    assert there.is_quiet() and here.is_quiet()
    # What was retained at the gateway is retained behind the bridge too.
    late = Client(mosquitto.port, "late")
    late.subscribe(1, ("plant/a", 1))
    assert late.message()[1:4] == (f"from {broker.mqtt_port}".encode(), 1, True)
    keeper = Client(mosquitto.port, "keeper", clean=False)
    keeper.subscribe(1, ("plant/b", 1))
    keeper.disconnect()
    mosquitto.stop()
    until(lambda: not subscriptions(broker, "site"))
    publish(broker.mqtt_port, "plant/b", "while it was away")
    mosquitto.start()
    until(lambda: subscriptions(broker, "site"))
    publish(broker.mqtt_port, "plant/b", "later")
    keeper = Client(mosquitto.port, "keeper", clean=False)
    assert [keeper.message()[1] for _ in range(2)] == [b"while it was away", b"later"]
    assert stored(broker)["plant/b"] == [b"while it was away", b"later"]
    broker.stop()


def test_a_bridge_that_leads_back_to_its_gateway_is_given_up(tmp_path, start_broker):
    """Through a name or a forwarded port, which no look at the address shows."""
    broker = start_broker.without_start()
    relay = Relay(f"127.0.0.1:{broker.mqtt_port}")
    config = tmp_path / "sluice.toml"
    config.write_text(table(f"mqtt://127.0.0.1:{relay.port}"))
    broker.flags = ["--config", str(config)]
    broker.start()
    until(lambda: "own MQTT listener" in (bridge(broker)["error"] or ""))
    publish(broker.mqtt_port, "plant/a", "once")
    dialled = relay.connections
    until(lambda: relay.connections >= dialled + 2)
    assert stored(broker) == {"plant/a": [b"once"]}
    assert bridge(broker)["received"] == 0
    lines = [line for line in broker.log().splitlines() if "own MQTT listener" in line]
    assert len(lines) == 1 and "mqtt.bridge.address" in lines[0], lines
    broker.stop()
