"""Uplinks on a link that drops large packets. The case with a proxy is in test_outbound.py."""

import contextlib
import json
import random
import re
import subprocess

import pytest

from support import Broker, free_port, s3, tiered, wait_until
from support.bridges import bridge
from support.forwarding import bridge_table, forwarding
from support.narrow_link import FAR, narrow_link
from support.orders import Operator, sign
from support.producers import produce, publish
from support.secure import table
from support.transforms import read_until

LARGE = random.Random(1).randbytes(10_000).hex()
FALLBACK = "using small packets"


@pytest.fixture
def enter():
    with contextlib.ExitStack() as stack:
        yield stack.enter_context


def run(command):
    return subprocess.check_output(command.split(), text=True)


def first_rule_matches():
    """How many packets the link's first firewall rule has stopped."""
    return int(run("iptables -nvxL INPUT 1").split()[0])


def far_centre(directory):
    """Only clients of its `far_address` cross the link."""
    port = free_port()
    keys = {"name": "far", "listen": f"127.0.0.1:{port}", "advertise": f"{FAR}:{port}"}
    keys["authentication"] = "none"
    centre = Broker(directory / "centre", tables=table("listener", keys))
    centre.far_address = keys["advertise"]
    return centre


def mirror_table(centre):
    keys = {"name": "hq", "bootstrap": centre.far_address, "linger.ms": 0}
    keys |= {"topics": ["up"], "downlink.topics": ["down"], "downlink.fetch.max.wait.ms": 5000}
    return table("mirror", keys)


@pytest.mark.default
def test_a_backlog_crosses_a_tunnel_without_a_stall(tmp_path, enter):
    enter(narrow_link(1280, "both"))
    centre = enter(far_centre(tmp_path))
    gateway = enter(Broker(tmp_path / "gateway", tables=mirror_table(centre)))
    for broker in (centre, gateway):
        broker.cli("topic", "create", "up")
    produce(gateway, "up", [LARGE])
    assert read_until(centre, "up", LARGE) == [LARGE]
    assert first_rule_matches() == 0


@pytest.mark.parametrize(("mtu", "direction"), [(1280, "both"), (1000, "up"), (576, "down")])
def test_mirror_downlink_bridge_and_bucket_drain(tmp_path, enter, mtu, direction):
    enter(narrow_link(mtu, direction))
    centre = enter(far_centre(tmp_path))
    bucket = enter(s3.Bucket(tmp_path))
    for topic in ("up", "down"):
        centre.cli("topic", "create", topic)
    keys = {"address": f"mqtt://{FAR}:{centre.mqtt_port}", "filters": ["commands/#"]}
    tables = mirror_table(centre) + bridge_table(0, **keys, **{"keep.alive.seconds": 10})
    settings = bucket.settings | {"tier.endpoint": f"http://{FAR}:{bucket.port}"}
    gateway = enter(Broker(tmp_path / "gateway", settings, tables))
    gateway.cli("topic", "create", "up")
    tiered.create(gateway, "tiered")
    wait_until(lambda: bridge(gateway)["state"] == "running", "the bridge")

    produce(gateway, "up", [LARGE])
    produce(centre, "down", [LARGE])
    publish(gateway.mqtt_port, [("plant/a", f"up {LARGE}".encode())])
    publish(centre.mqtt_port, [("commands/a", f"down {LARGE}".encode())])
    tiered.fill(gateway, "tiered", range(2000))

    assert read_until(centre, "up", LARGE) == [LARGE]
    assert read_until(gateway, "down", LARGE) == [LARGE]
    read_until(centre, "mqtt", f"up {LARGE}")
    read_until(gateway, "mqtt", f"down {LARGE}")
    tiered.wait_until_evicted(gateway, "tiered")
    tiered.assert_whole(gateway, "tiered", 2000)
    assert forwarding(gateway)["dead_letters"] == 0
    assert gateway.log().count(FALLBACK) == (0 if mtu == 1280 else 3)


def test_an_outage_leaves_no_small_packets(tmp_path, enter):
    enter(narrow_link(1500, "both"))
    centre = enter(far_centre(tmp_path))
    keys = {"name": "hq", "bootstrap": centre.far_address, "linger.ms": 0, "topics": ["up"]}
    gateway = enter(Broker(tmp_path / "gateway", tables=table("mirror", keys)))
    for broker in (centre, gateway):
        broker.cli("topic", "create", "up")
    produce(gateway, "up", ["first"])
    read_until(centre, "up", "first")

    outage = f"INPUT -m conntrack --ctorigdst {FAR} -m length --length 500: -j DROP"
    refusal = f"INPUT -p tcp --syn -m conntrack --ctorigdst {FAR} -j REJECT --reject-with tcp-reset"
    for rule in (outage, refusal):
        run(f"iptables -I {rule}")
    produce(gateway, "up", [LARGE])
    wait_until(lambda: FALLBACK in gateway.log(), "the stall")
    run("iptables -Z")
    wait_until(first_rule_matches, "a refused connection")
    for rule in (outage, refusal):
        run(f"iptables -D {rule}")

    read_until(centre, "up", LARGE)
    sockets = run(f"ss -ti state established dst {centre.far_address}")
    assert set(re.findall(r" mss:(\d+)", sockets)) == {"1228"}


def test_a_large_order_arrives(tmp_path, enter):
    enter(narrow_link(576, "down"))
    centre = enter(far_centre(tmp_path))
    operator = Operator(tmp_path, centre)
    address = centre.far_address
    centre.cli("topic", "create", "plant.sluice-orders", "-c", "cleanup.policy=compact")
    topics = ["raw", *(f"t{number}" for number in range(200))]
    text = operator.mirror("plant", bootstrap=address, topics=topics)
    order = sign(
        operator.key, "plant", "settings", 1, "POST /site/apply", json.dumps({"text": text})
    )
    operator.inject("plant", "settings", order)
    gateway = enter(operator.gateway("plant", bootstrap=address))
    result = operator.result("plant", "settings", 1)
    assert "t199" in gateway.cli("site", "export").stdout, result


@pytest.mark.parametrize(
    ("mtu", "status", "text"),
    [
        (1500, "ok", "packets of 1500 bytes reach"),
        (1400, "ok", "1400 bytes to"),
        (1006, "warn", "1006 bytes to"),
        (500, "fail", "packets of 576 bytes do not reach"),
    ],
)
def test_doctor_names_the_mtu(tmp_path, enter, mtu, status, text):
    enter(narrow_link(mtu, "up"))
    centre = enter(far_centre(tmp_path))
    gateway = enter(Broker(tmp_path / "gateway", tables=mirror_table(centre)))
    report = gateway.cli("doctor", "--config", gateway.config_file, check=False).stdout
    (line,) = (line for line in report.splitlines() if "path MTU" in line)
    assert line.lower().startswith(status)
    assert f"  {text} {centre.far_address}" in line
