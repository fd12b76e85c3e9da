"""The pumping station of the guide, through outages of its devices and a restore."""

import contextlib
import json
import shutil
import time

import pytest

from support import Broker, wait_until
from support.guide import blocks
from support.mqtt_client import Client
from support.producers import publish
from support.summaries import changes_of_alarms, declared
from support.transforms import read, read_until

GUIDE = "docs/features/slow-links/send-summaries.md"
VALVE = "".join(block.text for block in blocks(GUIDE, "toml", "Close a valve"))
RULES = '[mqtt]\nrules = ["plant/+/pressure -> raw key={1} time={json:ts}"]\n'
ALARM = declared("alarm", "alarms", WHERE="bar > 10")


@pytest.fixture
def gateway(tmp_path):
    with Broker(tmp_path, tables=RULES + VALVE + ALARM) as gateway:
        gateway.cli("topic", "create", "valve", "-c", "cleanup.policy=compact")
        yield gateway


def send(gateway, sensor, *bars, age_seconds=0):
    payloads = (json.dumps({"bar": bar, "ts": time.time() - age_seconds}) for bar in bars)
    publish(gateway.mqtt_port, [(f"plant/{sensor}/pressure", one.encode()) for one in payloads])


def wait_for_alarms(gateway, expected):
    def states():
        changes = changes_of_alarms(read(gateway, "alarms"))
        return [f"{key.decode()} {state}" for key, _, state in changes]

    wait_until(lambda: len(states()) >= len(expected), "the alarms")
    assert states() == expected


def test_a_valve_that_returns_gets_the_present_command_and_no_earlier_one(gateway):
    valve = Client(gateway.mqtt_port, "valve", clean=False)
    valve.subscribe(1, ("valve/pump", 1))
    valve.disconnect()
    send(gateway, "pump", 11, 1, 11)
    wait_until(lambda: len(read(gateway, "valve")) == 3, "the commands")
    time.sleep(8)
    resumed = Client(gateway.mqtt_port, "valve", clean=False)
    rebooted = Client(gateway.mqtt_port, "other")
    rebooted.subscribe(1, ("valve/pump", 1))
    for device in (resumed, rebooted):
        # Desired state may arrive twice.
        payloads = set()
        with contextlib.suppress(TimeoutError):
            while True:
                payloads.add(device.message(timeout=1 if payloads else 30)[1])
        assert payloads == {b"close"}


@pytest.mark.default
def test_a_backlog_moves_no_valve(gateway):
    send(gateway, "pump", 11, 1, age_seconds=600)
    send(gateway, "pump", 11)
    send(gateway, "pump", 1, 11, age_seconds=300)
    send(gateway, "last", 11)
    wait_for_alarms(gateway, ["pump raised", "pump cleared", "pump raised", "last raised"])
    wait_until(lambda: [one for one in read(gateway, "valve") if one.key == b"last"], "the command")
    assert [one.value for one in read(gateway, "valve")] == [b"close"] * 2


@pytest.mark.default
def test_a_restored_backup_restates_its_keys_and_a_restart_does_not(gateway, tmp_path):
    send(gateway, "high", 11)
    send(gateway, "normal", 1)
    wait_for_alarms(gateway, ["high raised"])
    read_until(gateway, "valve", "close")
    gateway.stop()
    shutil.copytree(gateway.data_dir, tmp_path / "backup")
    shutil.rmtree(gateway.data_dir)
    (tmp_path / "backup").rename(gateway.data_dir)
    for _ in range(2):
        gateway.start()
        send(gateway, "high", 11)
        send(gateway, "normal", 1)
        gateway.stop()
    gateway.start()
    send(gateway, "high", 1)
    wait_for_alarms(gateway, ["high raised", "high raised", "normal cleared", "high cleared"])
    assert read_until(gateway, "valve", "open") == ["close", "close", "open"]
