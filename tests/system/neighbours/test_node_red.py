"""Node-RED copies readings to other MQTT topics, with its default QoS of 2."""

import json

import pytest

from support import wait_until
from support.neighbours import PROGRAMS, values_at, wait_for_numbers
from support.producers import publish

COPY = """
msg.topic = "copies";
msg.payload = msg.payload === "large" ? "x".repeat(2000000) : `copy=${msg.payload}`;
return msg;
"""


def flow(version, functions):
    """`functions` has the code for each filter. A clean session would not get the backlog."""
    session = {"clientid": "node-red", "cleansession": False, "sessionExpiry": "3600"}
    address = {"broker": "127.0.0.1", "port": "1883", "protocolVersion": str(version)}
    nodes = [{"id": "out", "type": "mqtt out", "qos": "2", "wires": []}]
    for number, (topic, code) in enumerate(functions.items()):
        source, copy = f"in{number}", f"copy{number}"
        nodes += [
            {"id": source, "type": "mqtt in", "topic": topic, "qos": "2", "wires": [[copy]]},
            {"id": copy, "type": "function", "func": code, "outputs": 1, "wires": [["out"]]},
        ]
    return [
        {"id": "tab", "type": "tab"},
        {"id": "gateway", "type": "mqtt-broker", **address, **session},
        *(node | {"z": "tab", "broker": "gateway", "datatype": "utf8"} for node in nodes),
    ]


def start_node_red(start, directory, nodes):
    (directory / "flows.json").write_text(json.dumps(nodes))
    # Without a file of its own, Node-RED copies its default settings, which have this interval.
    settings = {"mqttReconnectTime": 15000}
    settings["telemetry"] = {"enabled": False, "updateNotification": False}
    (directory / "settings.js").write_text(f"module.exports = {json.dumps(settings)};")
    program = PROGRAMS / "node_red/node_modules/node-red/red.js"
    start("node", program, "--userDir", directory, "flows.json").wait_for_log("Connected to broker")


@pytest.mark.parametrize("version", [4, 5], ids=["3.1.1", "5"])
def test_a_flow_passes_a_backlog_and_a_message_that_is_too_large(
    gateway, centre, start, tmp_path, version
):
    def send(payloads):
        publish(1883, [("plant/meter", str(payload).encode()) for payload in payloads])

    start_node_red(start, tmp_path, flow(version, {"plant/#": COPY}))
    wait_until(lambda: send([0]) or "copy=0" in values_at(centre, "mqtt"), "the first copy")
    # After a reconnect, `mqtt out` drops its input until it has resent what was in flight.
    send(["last"])
    wait_until(lambda: "copy=last" in values_at(centre, "mqtt"), "the last copy")
    gateway.kill()
    gateway.start()
    send(range(1000))
    wait_for_numbers(centre, "mqtt", r"copy=(\d+)", 1000)
    send(["large", *range(1000, 1100)])
    wait_for_numbers(centre, "mqtt", r"copy=(\d+)", 1100)


@pytest.mark.usefixtures("gateway")
@pytest.mark.parametrize("version", [4, 5], ids=["3.1.1", "5"])
def test_nodes_with_overlapping_filters_each_get_a_message_once(centre, start, tmp_path, version):
    def send(payloads):
        publish(1883, [("plant/boiler/alarm", str(payload).encode()) for payload in payloads])

    names = {"plant/boiler/alarm": "alarm", "plant/#": "all"}
    functions = {
        topic: f'return {{topic: "copies", payload: "{name}=" + msg.payload}};'
        for topic, name in names.items()
    }
    start_node_red(start, tmp_path, flow(version, functions))
    first = {"alarm=first", "all=first"}
    wait_until(lambda: send(["first"]) or first <= set(values_at(centre, "mqtt")), "both nodes")
    send(range(100))
    for name in names.values():
        assert wait_for_numbers(centre, "mqtt", rf"{name}=(\d+)", 100) == list(range(100))
