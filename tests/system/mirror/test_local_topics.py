"""`local.topics` keeps a topic off a mirror, and urgent topics do not wait for the linger."""

import json

import pytest

from support import Broker, free_port, wait_until
from support.producers import produce, publish
from support.readers import FAST_RETENTION, count, readers, run_retention, wait_for_readers
from support.rules import findings
from support.secure import table
from support.site_settings import apply
from support.transforms import read, read_until, texts

DOWN = f"127.0.0.1:{free_port()}"
LOCAL = {"local.topics": ["mqtt"]}


def mirror(topics, keys=None, bootstrap=DOWN):
    usual = {"name": "hq", "bootstrap": bootstrap, "topics": topics, "linger.ms": 0}
    return table("mirror", usual | (keys or {}))


def orphans(gateway):
    return readers(gateway, "orphaned_topics").get("mirror")


@pytest.mark.default
def test_a_local_topic_is_no_orphan_and_the_dry_run_counts_what_it_gives_up(tmp_path):
    with Broker(tmp_path, FAST_RETENTION, mirror(["mqtt", "other", "kept"])) as gateway:
        gateway.cli("topic", "create", "mqtt", "other", "kept")
        produce(gateway, "mqtt", ["1", "2", "3"])
        produce(gateway, "other", ["1"])
        wait_for_readers(gateway, "lag_records", mirror=4)
        changed = mirror(["kept"], LOCAL)
        outcome = apply(gateway, changed, "--dry-run")
        assert "mirror hq gives up 3 waiting records of topic mqtt" in outcome["warnings"]
        effects = " ".join(outcome["changes"][0]["effects"])
        assert "stops forwarding `other`," in effects and "does not forward `mqtt`" in effects
        apply(gateway, changed)
        for _ in range(2):
            wait_until(lambda: orphans(gateway) == ["other"], "only the other orphan")
            gateway.kill()
            gateway.start()
        run_retention(gateway)
        wait_until(lambda: count(gateway) == 0, "the deletion of the local records")
        assert "No losses" in gateway.cli("losses").stdout


@pytest.mark.default
def test_an_apply_names_a_new_pattern_that_matches_no_topic(tmp_path):
    def warnings(patterns, *flags):
        site = 'mqtt.rules = ["fast/# -> raw"]\n' + mirror(["*"], {"local.topics": patterns})
        return [line for line in apply(gateway, site, *flags)["warnings"] if "local.topics" in line]

    with Broker(tmp_path, tables=mirror(["*"])) as gateway:
        gateway.cli("topic", "create", "camera.1")
        assert not warnings(["raw", "raw*", "camera.*", "mqtt"], "--dry-run")
        [warning] = warnings(["raw", "rwa"])
        assert "mirror hq: `rwa` matches no topic" in warning
        assert not warnings(["raw", "rwa", "camera.1"])


def test_the_key_overrides_topics_until_it_is_removed(tmp_path):
    with Broker(tmp_path / "centre") as centre, Broker(tmp_path / "gateway") as gateway:
        apply(gateway, mirror(["mqtt", "*"], LOCAL, centre.bootstrap))
        gateway.cli("topic", "create", "mqtt", "other")
        produce(gateway, "mqtt", ["local"])
        produce(gateway, "other", ["sent"])
        read_until(centre, "other", "sent")
        assert not read(centre, "mqtt")
        outcome = apply(gateway, mirror(["mqtt", "*"], bootstrap=centre.bootstrap))
        assert "no longer keeps `mqtt` local" in " ".join(outcome["changes"][0]["effects"])
        read_until(centre, "mqtt", "local")


def test_readings_that_a_rule_moves_to_a_local_topic_are_not_left_behind(tmp_path):
    rules = 'mqtt.rules = ["fast/# -> raw", "slow/# -> forgotten"]\n'
    with Broker(tmp_path, tables=mirror(["mqtt"])) as gateway:
        publish(gateway.mqtt_port, [("other", b"1")])
        apply(gateway, rules + mirror(["mqtt"], {"local.topics": ["raw"]}))
        publish(gateway.mqtt_port, [("fast/1", b"1"), ("slow/1", b"1")])
        warnings = json.dumps(wait_until(lambda: findings(gateway, "routes"), "a warning"))
        assert "topic forgotten" in warnings and "raw" not in warnings


def test_a_topic_that_was_local_is_new_to_its_mirror_when_it_gets_a_redaction(tmp_path):
    keys = {"name": "private", "builtin": "redact", "input.topic": "mqtt", "on": "ingest"}
    redaction = table("transform", keys | {"var.FIELDS": "operator"})
    with Broker(tmp_path / "centre") as centre, Broker(tmp_path / "gateway") as gateway:
        apply(gateway, mirror(["*"], LOCAL, centre.bootstrap))
        publish(gateway.mqtt_port, [("pump", b'{"operator":"Ada"}')])
        apply(gateway, mirror(["*"], bootstrap=centre.bootstrap) + redaction)
        arrived = wait_until(lambda: texts(read(centre, "mqtt")), "the earlier record")
        assert arrived == ['{"operator":null}']


@pytest.mark.default
def test_an_urgent_topic_skips_the_linger_four_times(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        tables = mirror(["alarms", "second", "*"], {"linger.ms": "1h"}, centre.bootstrap)
        with Broker(tmp_path / "gateway", tables=tables) as gateway:
            gateway.cli("topic", "create", "alarms", "second", "readings")
            produce(gateway, "readings", ["waits"])
            for number in "1234":
                produce(gateway, "alarms", [number])
                read_until(centre, "alarms", number)
            produce(gateway, "alarms", ["5"])
            produce(gateway, "second", ["later"])
            read_until(centre, "second", "later")
            assert texts(read(centre, "alarms")) == list("1234")
            assert not read(centre, "readings")
