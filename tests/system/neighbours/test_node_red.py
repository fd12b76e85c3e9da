"""Node-RED copies each reading to another MQTT topic, with its default QoS of 2."""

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


def flow(version):
    """A clean session would not get the backlog."""
    session = {"clientid": "node-red", "cleansession": False, "sessionExpiry": "3600"}
    address = {"broker": "127.0.0.1", "port": "1883", "protocolVersion": str(version)}
    nodes = [
        {"id": "in", "type": "mqtt in", "topic": "plant/#", "qos": "2", "wires": [["copy"]]},
        {"id": "copy", "type": "function", "func": COPY, "outputs": 1, "wires": [["out"]]},
        {"id": "out", "type": "mqtt out", "qos": "2", "wires": []},
    ]
    return [
        {"id": "tab", "type": "tab"},
        {"id": "gateway", "type": "mqtt-broker", **address, **session},
        *(node | {"z": "tab", "broker": "gateway", "datatype": "utf8"} for node in nodes),
    ]


@pytest.mark.parametrize("version", [4, 5], ids=["3.1.1", "5"])
def test_a_flow_passes_a_backlog_and_a_message_that_is_too_large(
    gateway, centre, start, tmp_path, version
):
    def send(payloads):
        publish(1883, [("plant/meter", str(payload).encode()) for payload in payloads])

    (tmp_path / "flows.json").write_text(json.dumps(flow(version)))
    # Without a file of its own, Node-RED copies its default settings, which have this interval.
    settings = {"mqttReconnectTime": 15000, "telemetry": {"enabled": False}}
    (tmp_path / "settings.js").write_text(f"module.exports = {json.dumps(settings)};")
    program = PROGRAMS / "node_red/node_modules/node-red/red.js"
    start("node", program, "--userDir", tmp_path, "flows.json").wait_for_log("Connected to broker")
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
