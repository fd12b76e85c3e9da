"""A real Mosquitto site is moved by the guide, and then treats its clients as before."""

import json
import re
import sys
from pathlib import Path

from support.guide import ROOT, blocks
from support.guide_mosquitto import AT_CLOUD, start_mosquitto

GUIDE = "docs/features/mqtt-brokers/from-mosquitto.md"
PROBE = f"{sys.executable} {Path(__file__).with_name('mqtt_probe.py')}"


def test_rights_retained_messages_and_the_bridge_are_the_same_afterwards(machine):
    cloud, gateway = machine("kafka.example.com"), machine("gw1")
    gateway.run("sluice tls init tls --host gw1")
    start_mosquitto(gateway, cloud)
    gateway.run(f"{PROBE} fill")
    before = json.loads(gateway.run(PROBE))
    assert len(before["retained"]) == 1500
    for delivered in before["deliveries"]:
        assert "None guest/a scada" in delivered and "None plant/boiler/a scada" not in delivered

    *steps, take_over, check, undo = blocks(GUIDE, "sh")
    for block in steps:
        gateway.step(block)
    cloud.run(f"mosquitto_pub {AT_CLOUD} -t site-7/cmd/boiler/mode -m meanwhile")
    gateway.step(take_over)
    gateway.step(check)

    gateway.wait_for("sluice mqtt topics cmd/boiler/mode", "meanwhile")
    assert json.loads(gateway.run(PROBE)) == before
    gateway.run("mosquitto_pub -u boiler -P PASSWORD -q 1 -r -t plant/boiler/t -m moved")
    cloud.wait_for(f"mosquitto_sub {AT_CLOUD} -t site-7/plant/boiler/t -C 1 -W 1", "moved")
    assert re.search(r"storage\.bytes\.max +8G", gateway.run("sluice config show --changed"))

    gateway.step(undo)
    gateway.wait_for("mosquitto_sub -u scada -P PASSWORD -t '$SYS/broker/version' -d -E", "CONNACK")
    assert gateway.attempt("sluice doctor --ready").returncode == 1


def test_the_table_names_only_keys_that_exist():
    rows = (ROOT / GUIDE).read_text().split("## Keys")[1].splitlines()
    ours = " ".join(row.split("|")[2] for row in rows if row.startswith("| `"))
    keys, reference = (
        re.findall(r"`([a-z.]+)`", ours),
        (ROOT / "docs/reference/keys.md").read_text(),
    )
    assert {key for key in keys if f"\n| `{key}` |" not in reference} == {"sasl", "none"}
