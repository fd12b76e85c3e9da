"""Release 0.3.0 refuses a directory exactly while it would expose or misplace records."""

import re
import subprocess

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.forwarding import LimitedBroker, bridge_table
from support.old_releases import ROOT, old_binary
from support.orders import Operator
from support.producers import publish
from support.rules import findings
from support.secure import table
from support.site_settings import apply, export
from support.transforms import deploy_builtin

NEW_KEYS = {"unredacted": ["mqtt"], "forward.properties": False, "forward.time.property": "time"}
RULES = 'mqtt.rules = "plant/# -> plant"\n'


def files(broker):
    return {path: path.read_bytes() for path in broker.data_dir.rglob("*") if path.is_file()}


def refusal_of_last_release(broker):
    """The last line of a start of 0.3.0, which must fail and change nothing."""
    before = files(broker)
    broker.program = old_binary("809d1856")
    code = broker.try_start()
    broker.program = None
    assert code == 2 and files(broker) == before, broker.log()
    return broker.log().splitlines()[-1]


def roll_back(broker):
    broker.stop()
    broker.program = old_binary("809d1856")
    broker.start()


def mirrors(*names):
    keys = {"bootstrap": "127.0.0.1:1", "topics": ["mqtt"]}
    return "".join(table("mirror", {"name": name} | keys) for name in names)


def test_the_keys_below_are_all_new_site_settings():
    def site_keys(page):
        return set(re.findall(r"^\| `(\S+)` \|.*\| reload, site \|", page, re.MULTILINE))

    page = "docs/reference/keys.md"
    old, new = (
        subprocess.check_output(["git", "show", f"{commit}:{page}"], cwd=ROOT, text=True)
        for commit in ("809d1856", "a9a7af3b")
    )
    assert site_keys(new) - site_keys(old) == set(NEW_KEYS)


@pytest.mark.parametrize("key", NEW_KEYS)
def test_a_new_key_in_the_applied_settings_prevents_a_rollback(tmp_path, key):
    with Broker(tmp_path) as gateway, LimitedBroker(speaks_5=True) as hub:
        apply(gateway, RULES + bridge_table(hub.port, **{key: NEW_KEYS[key]}))
        gateway.stop()
        assert f"({key} of bridge cloud)" in refusal_of_last_release(gateway)
        gateway.start()
        apply(gateway, RULES + bridge_table(hub.port))
        roll_back(gateway)
        publish(gateway.mqtt_port, [("plant/1", b"1")])
        wait_until(lambda: hub.arrivals, "the bridge of the applied settings")


def test_a_held_topic_prevents_a_rollback_also_after_a_crash(tmp_path):
    with Broker(tmp_path, {}, mirrors("hq")) as gateway:
        publish(gateway.mqtt_port, [("door", b'{"ssn":1}')])
        deploy_builtin(gateway, "pii", "redact", "-i mqtt --on mirror --mirror hq --var FIELDS=ssn")
        gateway.stop()
        gateway.tables = mirrors("hq", "new")
        gateway.start()
        wait_until((gateway.data_dir / "sluice.refused").exists, "the guard")
        gateway.kill()
        assert "topic mqtt is held back: mirror new" in refusal_of_last_release(gateway)
        gateway.tables = mirrors("hq")
        gateway.start()
        assert not findings(gateway, "transform pii")
        roll_back(gateway)


def test_ordered_settings_without_new_keys_allow_a_rollback(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        operator = Operator(tmp_path, centre)
        with operator.gateway("plant-7") as gateway:
            assert operator.apply("plant-7", RULES + operator.mirror("plant-7"))[0] == "applied"
            del gateway.settings["fleet.keys"], gateway.settings["fleet.interval"]
            roll_back(gateway)
            assert "plant/#" in export(gateway)


def test_each_node_of_a_cluster_has_the_guard(tmp_path):
    with Cluster(tmp_path) as site, LimitedBroker() as hub:
        first, _, last = site.nodes
        apply(first, bridge_table(hub.port, unredacted=["mqtt"]))
        last.stop()
        assert "(unredacted of bridge cloud)" in refusal_of_last_release(last)
        site.start(last)
        first.cli("site", "rollback")
        roll_back(last)
