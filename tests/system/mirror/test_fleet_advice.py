"""An operator without a shell follows a site's advice, also at a hosted centre."""

import json
import re
import shlex

import pytest

from support import Broker, wait_until
from support.hosted_centre import HostedCentre
from support.orders import Operator
from support.producers import publish

SITE = "plant-7"


@pytest.fixture
def operator(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield Operator(tmp_path, centre)


def advised(operator, verb):
    """The commands with this verb in the site's verdict."""
    text = operator.run("get", "status", SITE, "--output=json").stdout
    return re.findall(f"`sluice fleet ({verb} .*?)`", text)


@pytest.mark.default
def test_the_advised_command_ends_the_warning(operator):
    with operator.gateway(SITE, topics=["mqtt"]) as gateway:
        publish(gateway.mqtt_port, [("plant/pump/debug", "1")])
        rule = 'mqtt.rules = ["plant/+/debug -> debug"]\n'
        assert operator.apply(SITE, rule + operator.mirror(SITE, topics=["mqtt"]))[0] == "applied"
        publish(gateway.mqtt_port, [("plant/pump/debug", "2")])
        [command] = wait_until(lambda: advised(operator, "accept"), "the advice")
        assert "Accepted" in operator.run(*shlex.split(command)).stdout
        assert not advised(operator, "accept")


def test_reports_are_those_of_the_local_commands(operator):
    with operator.gateway(SITE) as gateway:
        gateway.cli("topic", "create", "raw", "hot")
        deploy = "transform deploy --name hot --builtin filter --var WHERE=a>1 -i raw -o hot"
        gateway.cli(*deploy.split())
        gateway.cli("transform", "pause", "hot")
        assert "paused" in operator.run("get", "transforms", SITE).stdout
        operator.run("resume", "--kind", "transform", SITE, "hot")
        wait_until(lambda: "running" in gateway.cli("transform", "list").stdout, "the transform")
        for remote, local in [
            ("routes --name a/+/#", "site routes a/+/#"),
            ("mqtt", "mqtt status"),
            ("cluster", "cluster health"),
        ]:
            printed = operator.run("get", *remote.split(), SITE).stdout
            assert printed == gateway.cli(*local.split()).stdout


def test_the_log_has_the_last_warnings_of_each_site_that_responds(operator):
    with operator.gateway(SITE) as gateway, operator.gateway("plant-8"):
        for linger in range(100, 305):
            body = json.dumps({"text": operator.mirror(SITE, linger_ms=linger)})
            assert gateway.admin("POST", "/site/apply", body.encode())[0] == 200
        sites = (SITE, "absent", "plant-8")
        result = operator.run("get", "log", *sites, "--output=json", "--timeout=20s", check=False)
    assert result.returncode == 1 and "absent: no result" in result.stderr
    first, second = map(json.loads, result.stdout.splitlines())
    assert (first["site"], second["site"]) == (SITE, "plant-8")
    assert len(first["response"]["lines"]) == 200
    assert "304" in first["response"]["lines"][-1]["text"]


def test_the_response_of_a_site_without_recent_status_records_is_shown(operator):
    with operator.gateway(SITE) as gateway:
        wait_until(operator.status, "a status record")
        body = json.dumps({"text": operator.mirror(SITE, status_topic="elsewhere")})
        assert gateway.admin("POST", "/site/apply", body.encode())[0] == 200
        wait_until(lambda: operator.status()[0]["state"] == "silent", "a silent site")
        sites = (SITE, "absent")
        result = operator.run("get", "log", *sites, "--output=json", "--timeout=20s", check=False)
    assert [json.loads(line)["site"] for line in result.stdout.splitlines()] == [SITE]


@pytest.mark.parametrize("config", ["segment.ms", "message.timestamp.type", "cleanup.policy"])
def test_the_topic_of_orders_needs_no_config_but_compaction(tmp_path, config):
    with HostedCentre() as proxy, Broker(tmp_path, {"kafka.advertise": proxy.address}) as centre:
        proxy.broker_port = centre.kafka_port
        proxy.unknown_config = config.encode()
        result = Operator(tmp_path, centre).run("get", "site", SITE, "--timeout=0", check=False)
        is_refused = config == "cleanup.policy"
        assert ("compacted topic" if is_refused else "no result") in result.stderr
