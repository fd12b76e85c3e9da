"""Commands are prompt, and like alarms never come from history. Other transforms get theirs."""

import statistics
import time

import pytest

from support import Broker, wait_until
from support.mqtt_client import PUBACK, Client
from support.producers import produce
from support.secure import table
from support.site_settings import apply
from support.transforms import deploy_builtin, listed, read_until

RULES = ["commands -> valve/shut topic=rule", "desired -> valve/state topic=rule retain=true"]
MQTT = f"[mqtt]\npublish.rules = {RULES}\n"


def transform(output, builtin="filter", topic="raw"):
    keys = {"name": output, "builtin": builtin, "input.topic": topic, "output.topics": [output]}
    return table("transform", keys | {"var.WHERE": "> 8"})


@pytest.mark.parametrize("way", [pytest.param("files", marks=pytest.mark.default), "apply"])
def test_a_new_alarm_or_command_begins_at_the_end_of_its_input(tmp_path, way):
    added = "".join(map(transform, ["commands", "desired", "copies"]))
    added += transform("alarms", "alarm") + 'var.RAISED = "up"\nvar.CLEARED = "down"\n'
    with Broker(tmp_path, {"shards": 2}, MQTT) as gateway:
        gateway.cli("topic", "create", "raw")
        produce(gateway, "raw", ["10", "1"])
        if way == "apply":
            apply(gateway, MQTT + added)
        else:
            gateway.stop()
            gateway.tables += added
            gateway.start()
        produce(gateway, "raw", ["11"])
        gateway.kill()
        gateway.start()
        produce(gateway, "raw", ["12"])
        assert read_until(gateway, "commands", "12") == ["11", "12"]
        assert read_until(gateway, "alarms", "up") == ["up"]
        for topic in ("desired", "copies"):
            assert read_until(gateway, topic, "12") == ["10", "11", "12"]


@pytest.mark.parametrize("way", ["files", "apply"])
def test_a_command_continues_only_a_transform_that_the_same_change_removes(tmp_path, way):
    def declare(name=None):
        tables = transform("commands").replace('"commands"', f'"{name}"', 1) if name else ""
        if way == "apply":
            apply(gateway, MQTT + tables)
        else:
            gateway.stop()
            gateway.tables = MQTT + tables
            gateway.start()

    def assert_next_command(value):
        produce(gateway, "raw", [value])
        expected.append(value)
        assert read_until(gateway, "commands", value) == expected

    expected = []
    with Broker(tmp_path, {}, MQTT) as gateway:
        gateway.cli("topic", "create", "raw")
        deploy_builtin(gateway, "trial", "filter", "--var WHERE=>8 -i raw -o commands")
        assert_next_command("10")
        gateway.cli("transform", "delete", "trial")
        for name, value in [("first", "11"), ("first", "12"), ("second", "13")]:
            declare()
            produce(gateway, "raw", ["99"])
            declare(name)
            assert_next_command(value)
        gateway.cli("transform", "pause", "second")
        produce(gateway, "raw", ["14"])
        expected.append("14")
        declare("renamed")
        assert_next_command("15")
        declare()
        produce(gateway, "raw", ["99"])
        deploy_builtin(gateway, "trial", "filter", "--var WHERE=>8 -i raw -o commands")
        assert_next_command("16")


def test_a_transform_that_has_run_keeps_its_backlog_when_it_gets_a_publish_rule(tmp_path):
    with Broker(tmp_path) as gateway:
        gateway.cli("topic", "create", "raw")
        apply(gateway, transform("commands"))
        produce(gateway, "raw", ["10"])
        read_until(gateway, "commands", "10")
        gateway.cli("transform", "pause", "commands")
        produce(gateway, "raw", ["11"])
        apply(gateway, MQTT + transform("commands"))
        gateway.cli("transform", "resume", "commands")
        assert read_until(gateway, "commands", "11") == ["10", "11"]


def test_the_end_is_measured_again_for_another_input_and_after_a_transform_is_forgotten(tmp_path):
    def assert_begins_at_end(topic, value, expected):
        produce(gateway, topic, ["99"])
        apply(gateway, MQTT + transform("commands", topic=topic))
        produce(gateway, topic, [value])
        assert read_until(gateway, "commands", value) == expected

    def forget():
        flags = ["commands", "--topic", "raw"]
        return gateway.cli("transform", "forget", *flags, check=False).returncode == 0

    with Broker(tmp_path) as gateway:
        gateway.cli("topic", "create", "raw", "other")
        assert_begins_at_end("raw", "10", ["10"])
        assert_begins_at_end("other", "11", ["10", "11"])
        apply(gateway, MQTT)
        wait_until(lambda: not listed(gateway) and forget(), "the orphan to be forgotten")
        assert_begins_at_end("raw", "12", ["10", "11", "12"])


def test_on_flash_a_command_does_not_wait_for_a_second_steady_flush(tmp_path):
    """Steady flushes are 90 ms apart, and the acknowledgement of a reading follows one of them."""
    interlock = transform("commands", topic="mqtt")
    with Broker(tmp_path, {"storage.flash": "on"}, MQTT + interlock) as gateway:
        gateway.cli("topic", "create", "commands")
        valve, sensor = Client(gateway.mqtt_port, "valve"), Client(gateway.mqtt_port, "sensor")
        valve.subscribe(1, ("valve/shut", 0))
        delays = []
        for _ in range(15):
            for _ in range(50):
                sensor.publish("plant/pump", "1")
                time.sleep(0.01)
            sensor.publish("plant/pump", "9", 1, 1)
            sensor.expect(PUBACK, 1)
            acknowledged = time.monotonic()
            valve.message()
            delays.append(time.monotonic() - acknowledged)
        assert statistics.median(delays) < 0.06, delays
