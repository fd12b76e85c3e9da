"""The rules for the warnings of flows, on the facts of a running broker."""

import time

import pytest

from support import Broker, free_port, wait_until
from support.activity import report, sensor
from support.flows import flow, wait_for_flow, wait_for_mark, warnings
from support.mqtt_client import Client
from support.producers import produce, publish
from support.secure import PASSWORD, table

KEYED = {"mqtt.rules": "meters/# -> readings key={json:id}"}
GOOD = '{"id":7}'
BAD = '{"name":7}'


def restart(broker):
    broker.stop()
    broker.start()


@pytest.mark.default
def test_a_restart_neither_starts_nor_ends_the_warning_about_a_field(tmp_path):
    with Broker(tmp_path, KEYED) as gateway:
        publish(gateway.mqtt_port, [("meters/7", GOOD)])
        wait_for_mark(gateway)
        restart(gateway)
        publish(gateway.mqtt_port, [(f"meters/{number}/info", BAD) for number in range(150)])
        wait_for_flow(gateway, "rule", "meters", missed=150, state="ok")

        publish(gateway.mqtt_port, [("meters/7", GOOD)] * 100 + [("meters/7", BAD)] * 100)
        assert "meters/7" in wait_for_flow(gateway, "rule", "meters", state="warning")["detail"]
        wait_for_mark(gateway, count=2)
        restart(gateway)
        publish(gateway.mqtt_port, [("meters/7", BAD)] * 100)
        wait_for_flow(gateway, "rule", "meters", state="warning")
        publish(gateway.mqtt_port, [("meters/7", GOOD)])
        wait_for_flow(gateway, "rule", "meters", state="ok")


def test_the_first_message_of_each_connection_counts(tmp_path):
    with Broker(tmp_path, KEYED) as gateway:
        for _ in range(100):
            publish(gateway.mqtt_port, [("meters/7", BAD)], retain=True)
        wait_for_flow(gateway, "rule", "meters", missed=100, state="warning")


def test_a_time_that_has_worked_only_with_a_zone_warns_without_it(tmp_path):
    rule = "plugs/# -> readings time={json:t}"
    message = ("plugs/7", time.strftime('{"t":"%Y-%m-%dT%H:%M:%S"}', time.gmtime()))
    with Broker(tmp_path, {"mqtt.rules": f"{rule} zone=UTC"}) as gateway:
        publish(gateway.mqtt_port, [message])
        wait_for_mark(gateway)
        gateway.settings["mqtt.rules"] = rule
        restart(gateway)
        publish(gateway.mqtt_port, [message] * 100)
        wait_for_flow(gateway, "rule", "plugs", state="warning")


def test_a_member_that_no_setting_names_is_a_remark(tmp_path):
    keys = {"name": "now", "builtin": "deadband", "input.topic": "mqtt", "output.topics": ["now"]}
    with Broker(tmp_path, {}, table("transform", keys | {"var.DEADBAND": "0"})) as gateway:
        publish(gateway.mqtt_port, [("door", '{"contact":true}')] * 150)
        assert "FIELD" in wait_for_flow(gateway, "transform", "now", missed=150)["detail"]
        assert not warnings(gateway)


@pytest.mark.default
def test_a_test_message_hides_no_misspelt_filter_also_after_a_restart(tmp_path):
    rules = "tele/+/sensor -> readings; hall/+ -> hall; hall/door -> doors"
    with Broker(tmp_path, {"mqtt.rules": rules}) as gateway:
        publish(gateway.mqtt_port, [("tele/test/sensor", "1")])
        wait_for_flow(gateway, "rule", "tele", passed=1, state="ok")
        publish(gateway.mqtt_port, [(f"tele/{n % 5}/SENSOR", "1") for n in range(300)])
        wait_for_flow(gateway, "rule", "tele", state="warning")
        restart(gateway)
        wait_for_flow(gateway, "rule", "tele", state="warning")
        assert "/SENSOR" in flow(gateway, "rule", "hall/+")["detail"]
        assert "`hall/+ -> hall` hides it" in flow(gateway, "rule", "doors")["detail"]
        assert len(warnings(gateway)) == 1


def test_a_mirror_of_topics_that_a_template_will_make_is_quiet(tmp_path):
    keys = {"name": "hq", "bootstrap": f"127.0.0.1:{free_port()}", "topics": ["alarms.*"]}
    settings = {"mqtt.rules": "+/alarm -> alarms.{1}"}
    with Broker(tmp_path, settings, table("mirror", keys)) as gateway:
        publish(gateway.mqtt_port, [("pump/pressure", "2")])
        assert flow(gateway, "mirror", "alarms")["state"] != "warning"


@pytest.mark.parametrize("shards", [pytest.param(1, marks=pytest.mark.default), 2])
def test_a_refused_subscription_to_commands_warns_until_it_is_granted(tmp_path, shards):
    port = free_port()
    keys = {"name": "devices", "protocol": "mqtt", "listen": f"127.0.0.1:{port}"}
    listener = table("listener", keys | {"authentication": "sasl"})
    settings = {"mqtt.publish.rules": "orders -> cmd/{key}", "shards": shards, "memory": "260M"}
    with Broker(tmp_path, settings, listener) as gateway:
        gateway.cli("topic", "create", "orders")
        gateway.cli("user", "create", "boiler", stdin=PASSWORD)
        allow = ("acl", "create", "--user=boiler", "--allow")
        gateway.cli(*allow, "write", "--mqtt=plant/#")
        boiler = Client(port, "boiler", user="boiler", password=PASSWORD)
        assert boiler.subscribe(1, ("cmd/boiler", 1)) == [0x80]
        remark = "no bridge or allowed subscription matches cmd/#"
        wait_for_flow(gateway, "publish", "orders", state="idle", detail=remark)
        produce(gateway, "orders", ["purge"], key=b"boiler")
        row = wait_for_flow(gateway, "publish", "orders", state="warning")
        assert row["detail"].endswith("cmd/boiler")
        # This grants the filter, and withholds the command.
        gateway.cli(*allow, "read", "--mqtt=cmd/boiler/set")
        assert boiler.subscribe(3, ("cmd/boiler/#", 1)) == [1]
        assert flow(gateway, "publish", "orders")["state"] == "warning"
        gateway.cli(*allow, "read", "--mqtt=cmd/boiler")
        assert boiler.subscribe(2, ("cmd/boiler", 1)) == [1]
        wait_for_flow(gateway, "publish", "orders", state="ok", detail=None)
        boiler.close()


def test_a_repeated_state_hides_no_dead_sensor_and_an_announcement_is_not_quiet(tmp_path):
    def quiet_topics():
        return [row["topic"] for row in report(gateway)["topics"] if row["quiet"]]

    messages = [("hub/state", "online"), ("radio/freezer", "-18")]
    with Broker(tmp_path) as gateway:
        hub = sensor(gateway, "hub", messages)
        for _ in range(5):
            time.sleep(0.5)
            hub.publish("radio/freezer", "-18")
        hub.disconnect()
        restart(gateway)
        hub = sensor(gateway, "hub", messages, keep_alive=600)
        assert wait_until(quiet_topics, "a quiet topic") == ["radio/freezer"]
        time.sleep(2)
        assert quiet_topics() == ["radio/freezer"]
        hub.close()
