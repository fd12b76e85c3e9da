"""Warnings about settings without effect, and advice that works when it is followed."""

import contextlib
import re
import time

import pytest

from support import Broker, free_port, wait_until
from support.activity import sensor
from support.mqtt_client import PUBACK, Client
from support.orders import Operator
from support.rules import findings
from support.secure import PASSWORD, SecureMqtt, Site, secret_file, table
from support.site_settings import apply, reload, reloadable
from support.transforms import read


def shadowed(name):
    return ["plant/# -> readings", f"plant/{name} -> {name}"]


def no_effect(name):
    return f"`plant/{name} -> {name}` has no effect"


def checks(broker):
    return broker.admin_json("/status")["checks"]


def finding(broker, words):
    """Waits for the check whose detail or advice has these words."""

    def matching():
        return [
            check for check in checks(broker) if words in f"{check['detail']} {check['advice']}"
        ]

    return wait_until(matching, words)[0]


@pytest.mark.default
def test_an_unreachable_rule_draws_a_warning_wherever_it_is_applied(tmp_path):
    with reloadable(Broker(tmp_path, {"mqtt.rules": shadowed("start")})) as broker:
        assert no_effect("start") in broker.log()
        assert no_effect("start") in broker.cli("config", "check", broker.config_file).stderr
        broker.settings |= {"mqtt.rules": shadowed("reload"), "fleet.interval": "1m"}
        assert reload(broker) is None
        assert no_effect("reload") in broker.log()
        assert "fleet.interval has no effect without" in broker.log()
        for _ in range(2):
            outcome = apply(broker, f"mqtt.rules = {shadowed('apply')}")
            assert no_effect("apply") in str(outcome["warnings"])
        broker.stop()
        broker.log_file.write_text("")
        broker.start()
        wait_until(lambda: no_effect("apply") in broker.log(), "the warning at the start")
        outcome = apply(broker, f"mqtt.rules = {shadowed('apply')[::-1]}")
        assert "no effect" not in str(outcome["warnings"])


def test_the_result_of_an_order_has_the_warning(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        fleet = Operator(tmp_path, centre)
        with fleet.gateway("plant") as gateway:
            text = f"mqtt.rules = {shadowed('order')}\n" + fleet.mirror("plant")
            assert no_effect("order") in fleet.apply("plant", text)[1]
            assert no_effect("order") in gateway.log()


def test_doubtful_topic_settings_are_named(tmp_path):
    with Broker(tmp_path) as broker:

        def alter(setting):
            return broker.cli("topic", "alter", "t", "-s", setting, check=False).stderr

        created = broker.cli("topic", "create", "t", "-c", "retention.ms=30,preallocate=true")
        assert "30 milliseconds" in created.stderr and "compatibility" in created.stderr
        assert alter("retention.ms=30s") == ""
        assert "`retention.ms`?" in alter("retention=30d")
        assert "`retention.bytes`?" in alter("retention=500M")
        assert "`compact` in cleanup.policy" in alter("min.compaction.lag.ms=1h")
        [warning] = alter("min.compaction.lag.ms=1h,cleanup.policy=compact").splitlines()
        assert "retention.ms has no effect" in warning


def test_consume_takes_a_filter_as_its_key(tmp_path):
    with Broker(tmp_path) as broker:
        sensor(broker, "all", [("plant/a", "1"), ("plant/b/c", "2"), ("yard/a", "3")]).close()
        for key, expected in {"plant/#": "12", "+/a": "13", "plant": "", "plant/*": ""}.items():
            result = broker.cli("consume", "mqtt", "-e", "-k", key, "-f", "%v")
            assert result.stdout == expected
            assert ("no record matches" in result.stderr) == (not expected)
            sheet = broker.cli("consume", "mqtt", "-k", key, "--output", "csv").stdout
            assert "".join(line[-1] for line in sheet.splitlines()[1:]) == expected


def test_the_advice_leads_from_a_wrong_password_to_a_delivered_record(tmp_path):
    with Site(tmp_path / "centre") as centre:
        centre.add_user("plant")
        password_file = secret_file(tmp_path / "password", "wrong")
        keys = {"name": "hq", "bootstrap": centre.address("sasl"), "target": "plant.{topic}"}
        keys |= {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-256"}
        keys |= {"sasl.username": "plant", "sasl.password.file": password_file}
        with reloadable(Broker(tmp_path / "gateway", tables=table("mirror", keys))) as gateway:
            gateway.cli("produce", "t", stdin="1\n")
            finding(gateway, "cannot set up TLS with the centre")
            gateway.tables = table("mirror", keys | {"ssl.ca.location": centre.authority})
            reload(gateway)
            refused = finding(gateway, "cannot log in at the centre as user plant")
            assert "sasl.password.file" in refused["advice"]
            secret_file(password_file, PASSWORD)
            reload(gateway)
            finding(gateway, "`write,read,create` on topic plant.t to user plant")
            for granted, missing in [("read", "create"), ("create", "write")]:
                centre.allow("plant", granted, "--topic", "plant.t")
                finding(gateway, f"`{missing}` on topic plant.t to user plant")
            centre.allow("plant", "write", "--topic", "plant.t")
            wait_until(lambda: read(centre, "plant.t"), "the record")


def test_the_advice_recovers_a_reading_that_a_transform_has_rejected(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        keys = {"name": "private", "builtin": "redact", "on": "mirror", "mirror": "hq"}
        keys |= {"input.topic": "mqtt", "var.FIELDS": "operator"}
        tables = table("mirror", {"name": "hq", "bootstrap": centre.bootstrap, "topics": "mqtt"})
        tables += table("transform", keys)
        centre.cli("topic", "create", "mqtt")
        with Broker(tmp_path / "gateway", tables=tables) as gateway:
            sensor(gateway, "door", [("door", "1 OPEN"), ("pump", "{}")]).disconnect()
            advice = finding(gateway, "has skipped 1 record")["advice"]
            assert "refusals" not in [check["name"] for check in checks(gateway)]
            wait_until(lambda: read(centre, "mqtt"), "the other reading")
            apply(gateway, tables + 'var.NOT_JSON = "pass"\n')
            for command in re.findall("`sluice (.*?)`", advice):
                gateway.cli(*command.replace("TIME", "-1h").split())
            wait_until(lambda: b"1 OPEN" in [r.value for r in read(centre, "mqtt")], "the reading")
            losses = gateway.admin_json("/losses")["losses"]
            assert "rejected" not in [row["cause"] for row in losses]
            assert "private" not in str([c for c in checks(gateway) if c["status"] != "ok"])

            assert gateway.cli("mirror", "status").stdout.count("NAME ") == 1
            assert '"conflicts":0' in gateway.cli("mirror", "status", "--output=json").stdout
            assert "may write" in gateway.cli("doctor", check=False).stdout
            assert "2147483647" not in centre.log() + centre.status_text()


def test_a_denied_publish_names_its_user(tmp_path):
    port = free_port()
    keys = {"name": "sensors", "protocol": "mqtt", "listen": f"127.0.0.1:{port}"}
    with Broker(tmp_path, tables=table("listener", keys | {"authentication": "sasl"})) as broker:
        broker.cli("user", "create", "pump", stdin=PASSWORD + "\n")
        broker.cli("acl", "create", "--user", "pump", "--allow", "write", "--mqtt", "plant/pump")
        with contextlib.closing(Client(port, user="pump", password=PASSWORD)) as client:
            client.publish("plant/boiler", b"1", qos=1, packet_id=1)
            client.expect(PUBACK, 1)
        assert 'user "pump"' in finding(broker, "the ACLs deny it")["detail"]


def test_denials_also_warn_long_after_the_start(tmp_path):
    with Site(tmp_path) as site:
        site.add_user("pump")
        site.allow("pump", "write", "--mqtt", "plant/pump")
        time.sleep(50)  # Well beyond the 30 seconds after which a refusal is past.
        with contextlib.closing(SecureMqtt(site, "pump")) as client:

            def is_warned():
                client.subscribe(1, ("cmd/pump", 1))
                return "no ACL allows" in " ".join(findings(site, "refusals"))

            wait_until(is_warned, "the warning", 30)
