"""Where the table of flows appears, who sees its names, and what leaves it quiet."""

import base64
import http.client
import time

import pytest

from support import PATIENCE_SECONDS, Broker, wait_until
from support.flows import flow, wait_for_flow, warnings
from support.mqtt_client import Client
from support.page import get
from support.producers import produce, produce_at, publish
from support.secure import PASSWORD, Site
from support.transforms import deploy_builtin

RULE = "meters/# -> readings key={json:id} header.unit={json:unit}"


def read_as(site, user, path):
    connection = http.client.HTTPSConnection(
        site.host, site.ports["admin"], timeout=PATIENCE_SECONDS, context=site.context()
    )
    login = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
    connection.request("GET", path, headers={"Authorization": f"Basic {login}"})
    response = connection.getresponse()
    assert response.status == 200, path
    return response.read().decode()


@pytest.mark.default
def test_rows_are_in_the_command_the_metrics_and_the_page_for_those_who_may_see_them(tmp_path):
    with Site(tmp_path, {"mqtt.rules": f"{RULE}; <b>Valves/# -> valves"}) as site:
        publish(site.mqtt_port, [("meters/7", '{"id":7}'), ("<b>valves/secret", "open")])
        wait_for_flow(site, "rule", "Valves", state="warning")
        result = site.cli("status", "--flows", check=False)
        lines = [" ".join(line.split()) for line in result.stdout.splitlines()]
        assert result.returncode == 1 and "KIND FLOW PASSED LAST WAITING MISSED STATE" in lines
        assert any(line.startswith("rule meters/# -> readings 1 ") for line in lines), lines
        assert site.metrics().total("sluice_flow_passed_total", flow="meters/# -> readings") == 1
        assert ["rule", "<b>Valves/# -> valves", "0"] in [row[:3] for row in get(site, "/").rows]

        site.add_user("ada")
        site.allow("ada", "describe", "--cluster")
        for path in ("/status?flows=true", "/"):
            shown = read_as(site, "ada", path)
            assert "number 2" in shown and "Valves" not in shown and "secret" not in shown
        assert 'flow="number 2"' in read_as(site, "ada", "/metrics")
        site.allow("ada", "describe-configs", "--cluster")
        shown = read_as(site, "ada", "/status?flows=true")
        assert "Valves" in shown and "valves/secret" not in shown
        site.allow("ada", "read", "--mqtt", "#")
        assert "valves/secret" in read_as(site, "ada", "/status?flows=true")


def test_wills_and_deletions_and_missing_headers_are_no_run_of_misses(tmp_path):
    with Broker(tmp_path, {"mqtt.rules": RULE, "mqtt.will.grace.ms": "off"}) as broker:
        publish(broker.mqtt_port, [("meters/7", '{"id":7}')] * 150)
        publish(broker.mqtt_port, [("meters/7", "")] * 150)
        for number in range(150):
            will = (f"meters/{number}", b"offline", 0, False)
            Client(broker.mqtt_port, f"meter-{number}", will=will).close()
        wait_for_flow(broker, "rule", "meters", passed=450, missed=450, state="ok")
        assert not warnings(broker)


@pytest.mark.parametrize("shards", [1, 2])
def test_a_filter_on_a_mixed_topic_is_quiet_until_its_member_disappears(tmp_path, shards):
    with Broker(tmp_path, {"shards": shards, "memory": "260M"}) as broker:
        broker.cli("topic", "create", "mixed", "--partitions", 2)
        deploy_builtin(broker, "hot", "filter", "-i mixed -o alarms --var WHERE=celsius>80")
        produce(broker, "mixed", ['{"celsius":95}'] * 100, key=b"oven")
        for number in range(1, 4):
            produce(broker, "mixed", ['{"celsius":95}'], partition=1, key=b"relay")
            produce(broker, "mixed", ['{"bar":2}'] * 1200, partition=1, key=b"relay")
            wait_for_flow(broker, "transform", "hot", missed=1200 * number, state="ok")
        produce(broker, "mixed", ['{"tempC":95}'] * 1000, key=b"oven")
        produce(broker, "mixed", ['{"celsius":95}'], partition=1, key=b"relay")
        wait_for_flow(broker, "transform", "hot", passed=104, state="warning")


def test_commands_from_before_a_restart_do_not_warn_again(tmp_path):
    with Broker(tmp_path, {"mqtt.publish.rules": "orders -> cmd/{key}"}) as broker:
        broker.cli("topic", "create", "orders")
        produce(broker, "orders", ["purge"])
        broker.kill()
        broker.start()
        assert flow(broker, "publish", "orders")["state"] == "idle"


def test_a_topic_of_commands_is_no_quiet_sensor(tmp_path):
    with Broker(tmp_path, {"mqtt.publish.rules": "orders -> cmd/all"}) as broker:
        broker.cli("topic", "create", "orders")
        hour_ago_ms = int(time.time() * 1000) - 3_600_000
        for second in range(3):
            produce_at(broker, "orders", b"purge", hour_ago_ms + 1000 * second)
        [topic] = wait_until(lambda: broker.admin_json("/mqtt/topics")["topics"], "the topic")
        assert topic["interval_ms"] == 1000 and topic["age_ms"] > 3_000_000 and not topic["quiet"]
