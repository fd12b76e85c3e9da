"""A real Mosquitto site is moved by the guide, and then treats its clients as before."""

import json
import re
import sys
from pathlib import Path

from support.guide import ROOT, blocks

GUIDE = "docs/guides/from-mosquitto.md"
ACLS = """
topic read public/#
topic write guest/#
topic deny guest/closed
user scada
topic #
user boiler
topic read public/#
pattern write plant/%u/#
pattern read cmd/%u/#
pattern write status/%c
"""
SITE = """
    install -d -o mosquitto /var/lib/mosquitto
    sluice tls init ~/tls --host gw1
    cd /etc/mosquitto
    install -o mosquitto -m 600 ~/tls/gateway.pem certs/server.crt
    install -o mosquitto -m 600 ~/tls/gateway.key certs/server.key
    mosquitto_passwd -b -c passwd boiler PASSWORD
    mosquitto_passwd -H sha512 -b passwd scada PASSWORD
    chown mosquitto passwd acl
    mosquitto -c mosquitto.conf > ~/mosquitto.log 2>&1 & echo $! > /run/mosquitto.pid
    mv /run/bin/systemctl /run/bin/systemctl-sluice
"""
SYSTEMCTL = """
    [ "$*" = "disable --now mosquitto" ] || exec systemctl-sluice "$@"
    kill "$(cat /run/mosquitto.pid)"
    while [ -e "/proc/$(cat /run/mosquitto.pid)/exe" ]; do sleep 0.1; done
"""
CLOUD = """
    cd /etc/mosquitto
    mosquitto_passwd -b -c passwd plant-7 PASSWORD
    chown mosquitto passwd
    printf 'listener 1883\\npassword_file /etc/mosquitto/passwd\\n' > mosquitto.conf
    mosquitto -d -c mosquitto.conf
"""
AT_CLOUD = "-u plant-7 -P PASSWORD -q 1"
PROBE = f"{sys.executable} {Path(__file__).with_name('mqtt_probe.py')}"


def test_rights_retained_messages_and_the_bridge_are_the_same_afterwards(machine):
    cloud, gateway = machine("kafka.example.com"), machine("gw1")
    cloud.run(CLOUD)
    gateway.path("/etc/mosquitto/acl").write_text(ACLS)
    gateway.path("/etc/mosquitto/mosquitto.conf").write_text(blocks(GUIDE, "conf")[0].text)
    gateway.run(SITE)
    gateway.provide("systemctl", SYSTEMCTL)
    state = f"mosquitto_sub {AT_CLOUD} -t '$SYS/broker/connection/plant-7/state' -C 1 -W 1"
    cloud.wait_for(state, "^1")
    gateway.run(f"{PROBE} fill")
    before = json.loads(gateway.run(PROBE))
    assert len(before["retained"]) == 1500
    for delivered in before["deliveries"]:
        assert "None guest/a scada" in delivered and "None plant/boiler/a scada" not in delivered

    *steps, last = blocks(GUIDE, "sh")
    for block in steps:
        gateway.run(block.text)
    cloud.run(f"mosquitto_pub {AT_CLOUD} -t site-7/cmd/boiler/mode -m meanwhile")
    gateway.run(last.text)

    gateway.wait_for("sluice mqtt topics cmd/boiler/mode", "meanwhile")
    assert json.loads(gateway.run(PROBE)) == before
    gateway.run("mosquitto_pub -u boiler -P PASSWORD -q 1 -r -t plant/boiler/t -m moved")
    cloud.wait_for(f"mosquitto_sub {AT_CLOUD} -t site-7/plant/boiler/t -C 1 -W 1", "moved")


def test_the_table_names_only_keys_that_exist():
    rows = (ROOT / GUIDE).read_text().split("## Keys")[1].splitlines()
    ours = " ".join(row.split("|")[2] for row in rows if row.startswith("| `"))
    keys, reference = (
        re.findall(r"`([a-z.]+)`", ours),
        (ROOT / "docs/reference/keys.md").read_text(),
    )
    assert {key for key in keys if f"\n| `{key}` |" not in reference} == {"sasl", "none"}
