"""Sluice and Mosquitto get the same scripts, and each client must see the same, in the same order.

What `normalised` and the scripts leave out is listed in
docs/features/kafka-clients/compatibility.md, under "Compared with Mosquitto".
"""

import contextlib
import itertools

import pytest

from support import Broker, free_port
from support.cluster import Cluster
from support.mosquitto import Mosquitto
from support.mqtt_client import PUBREC
from support.mqtt_script_player import MARKER_TOPIC, Player
from support.mqtt_scripts import Connect, Publish, ScriptWriter, Subscribe
from support.secure import table

RULES = "plant/+/+/telemetry -> telemetry.{2}; cmd/# -> commands key={1}"
# Nothing allows the will of the bridge.
ACLS = "topic readwrite #\ntopic deny plant/shut\ntopic deny cmd/shut\n"
# With a full window, Mosquitto lets QoS 0 overtake and discards QoS 2.
MOSQUITTO = ("max_inflight_messages 1000", "max_queued_messages 10000", "set_tcp_nodelay true")
SETTINGS = {
    "plain": {},
    "rules": {"mqtt.rules": RULES, "shards": 2},
    "flash": {"mqtt.rules": RULES, "storage.flash": "on"},
    "committed": {"mqtt.live.delivery": "false"},
}


def start_mosquitto(stack, directory, *settings):
    mosquitto = Mosquitto(directory, *MOSQUITTO, *settings)
    stack.callback(mosquitto.stop)
    mosquitto.start()
    return mosquitto.port


def start_player(stack, directory, port, seed):
    bridge = [
        "connection shed",
        f"address 127.0.0.1:{port}",
        f"bridge_protocol_version {('mqttv311', 'mqttv50', 'mqttv31')[seed % 3]}",
        "remote_clientid shed",
        "topic shed/# both 2",
        "topic cmd/# in 1",
        "topic plant/a/# out 0",
        f"topic {MARKER_TOPIC} both 2",
    ]
    player = Player(port, start_mosquitto(stack, directory, *bridge))
    return stack.enter_context(contextlib.closing(player))


def normalised(seen, is_subscribing, is_backlog_split):
    # The end of a QoS 2 exchange races with the refusal of a later message.
    responses = sorted(seen.responses, key=lambda response: response[0] == PUBREC)
    deliveries = seen.deliveries
    if is_backlog_split:
        deliveries = sorted(deliveries, key=lambda delivery: delivery.topic)
    elif is_subscribing:
        runs = itertools.groupby(deliveries, lambda it: it.retain and it.topic.split("/")[0])
        deliveries = []
        for retained_tree, run in runs:
            deliveries += sorted(run, key=lambda it: it.topic) if retained_tree else run
    return [*responses, *deliveries]


def compare(directory, broker, nodes, seed, step_count, has_rules):
    acls = directory / "acl"
    acls.write_text(ACLS)
    ports = [free_port() for _ in nodes]
    for node, port in zip(nodes, ports, strict=True):
        keys = {"name": "plain", "protocol": "mqtt", "listen": f"127.0.0.1:{port}"}
        node.tables += table("listener", keys | {"authentication": "sasl-or-anonymous"})
    with broker, contextlib.ExitStack() as stack:
        broker.cli("acl", "import", acls)
        reference_port = start_mosquitto(stack, directory / "reference", f"acl_file {acls}")
        reference = start_player(stack, directory / "far-reference", reference_port, seed)
        sluice = start_player(stack, directory / "far-sluice", ports[seed % len(ports)], seed)
        delivery_count = 0
        for actor, action in [*ScriptWriter(seed).steps(step_count), ("observer", Publish([]))]:
            print(actor, action)
            expected = reference.play(actor, action, {})
            actual = sluice.play(actor, action, expected)
            assert actual.keys() == expected.keys()
            for name in expected:
                is_subscribing = name == actor and isinstance(action, Connect | Subscribe)
                resumes = name == actor and isinstance(action, Connect) and not action.is_clean
                allowed = (is_subscribing, resumes and has_rules)
                seen = normalised(actual[name], *allowed)
                assert seen == normalised(expected[name], *allowed), name
                delivery_count += len(expected[name].deliveries)
        assert delivery_count > step_count


@pytest.mark.default
def test_a_short_script(tmp_path):
    broker = Broker(tmp_path, SETTINGS["rules"])
    compare(tmp_path, broker, [broker], seed=0, step_count=60, has_rules=True)


@pytest.mark.parametrize("seed", range(1, 7))
@pytest.mark.parametrize("kind", SETTINGS)
def test_one_node(tmp_path, kind, seed):
    broker = Broker(tmp_path, SETTINGS[kind])
    step_count = 80 if kind == "flash" else 250
    compare(tmp_path, broker, [broker], seed, step_count, "mqtt.rules" in SETTINGS[kind])


@pytest.mark.parametrize("seed", range(7, 10))
def test_a_cluster(tmp_path, seed):
    cluster = Cluster(tmp_path, settings={"mqtt.rules": RULES})
    compare(tmp_path, cluster, cluster.nodes, seed, step_count=150, has_rules=True)
