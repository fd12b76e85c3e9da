"""Every kind of flow in every situation: its row, and whether the verdict warns."""

import contextlib
import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from support import Broker, wait_until
from support.flows import flow, wait_for_flow, warnings
from support.producers import produce, publish
from support.secure import SecureMqtt, Site, table

KINDS_FILE = Path(__file__).parents[3] / "operations/health/src/flows/mod.rs"
USER = "plant"
NAME = "orders"
TYPO = "ordres"
READING = '{"id":"boiler","celsius":95}'
RENAMED = '{"device":"boiler","tempC":95}'


class Setup:
    """A gateway, and the other side: both its centre and its other MQTT broker."""

    def __init__(self, directory, stack):
        self.directory = directory
        self.stack = stack
        self.gateway = None
        self.other = None

    def other_side(self):
        if self.other is None:
            self.other = self.stack.enter_context(Site(self.directory / "other"))
            self.other.add_user(USER)
        return self.other

    def start(self, kind, name):
        """Starts or restarts the gateway with a flow that reads `name`."""
        settings, tables = kind.configure(self, name)
        if self.gateway is None:
            self.gateway = kind.broker(self.directory / "gateway")
            self.listeners = self.gateway.tables
            self.stack.push(self.gateway)
        else:
            self.gateway.stop()
        self.gateway.settings |= settings
        self.gateway.tables = self.listeners + tables
        self.gateway.start()

    def mirror(self, **keys):
        other = self.other_side()
        own = {"name": "hq", "site": "plant", "bootstrap": [other.address("scram")], "topics": []}
        login = {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": USER,
            "sasl.password.file": other.password_file,
        }
        return table("mirror", own | login | keys)

    def bridge(self, **keys):
        other = self.other_side()
        # A user without any right cannot even connect.
        self.allow("read,write", "--mqtt", "unused")
        own = {"name": "scada", "address": f"mqtts://{other.address('mqtt')}", "username": USER}
        files = {"password.file": other.password_file, "ssl.ca.location": other.authority}
        return table("mqtt.bridge", own | files | keys)

    def allow(self, rights, *resource):
        self.other_side().allow(USER, rights, *resource)


def publish_readings(broker, payload=READING, count=1):
    publish(broker.mqtt_port, [(f"{NAME}/boiler", payload)] * count)


def produce_readings(broker, payload=READING, count=1, key=b"boiler"):
    broker.cli("topic", "create", NAME, check=False)
    produce(broker, NAME, [payload] * count, key=key)


def rename_field(send, broker, miss_count):
    """Only a source that has had the field in 100 records can lose it."""
    send(broker, READING, 100)
    send(broker, RENAMED, miss_count)


def configure_transform(_, name):
    keys = {"name": "hot", "builtin": "filter", "input.topic": name, "output.topics": ["alarms"]}
    return {}, table("transform", keys | {"var.WHERE": "celsius > 80"})


def configure_downlink(setup, name):
    _, reader = configure_transform(setup, NAME)
    return {}, reader + setup.mirror(**{"downlink.topics": [name]})


def configure_status(setup, name):
    keys = {"status.interval": "2s", "status.topic": name, "create.topics": False}
    setup.other_side().cli("topic", "create", NAME, check=False)
    return {}, setup.mirror(**keys)


def allow_mirror(setup):
    setup.allow("create,write,read", "--topic", "*")
    setup.allow("write", "--mqtt", "#")


def allow_downlink(setup):
    setup.allow("read,describe-configs", "--topic", "ord", "--prefixed")
    setup.allow("read", "--group", "plant.", "--prefixed")


def publish_without_the_right(setup):
    setup.gateway.add_user(USER)
    client = SecureMqtt(setup.gateway, USER, "boiler")
    for packet_id in (1, 2, 3):
        client.publish(f"{NAME}/boiler", READING.encode(), qos=1, packet_id=packet_id)
    wait_for_flow(setup.gateway, "rule", NAME, missed=3)
    client.close()


def publish_at_other_broker(setup):
    publish(setup.other.mqtt_port, [(f"{NAME}/boiler", READING)], retain=True)


class Kind(NamedTuple):
    """How to use a kind of flow. A situation that it cannot meet has None."""

    word: str
    # The settings and tables of a flow that reads a name.
    configure: Callable
    # Sends a record to NAME.
    send: Callable
    # Gives it its rights at the other side.
    allow: Callable | None
    # Sends enough records without the field that it needs.
    lose_field: Callable | None
    # False if only the other side knows the names.
    notices_typo: bool = True
    # False if it sends by itself.
    can_be_idle: bool = True
    # False if it reads no name that could be mistyped.
    has_source: bool = True
    # Sends a record that the gateway itself denies.
    send_denied: Callable | None = None
    broker: type = Broker


KINDS = {
    "Rule": Kind(
        "rule",
        configure=lambda _, name: ({"mqtt.rules": f"{name}/# -> meters key={{json:id}}"}, ""),
        send=lambda setup: publish_readings(setup.gateway),
        allow=None,
        lose_field=lambda setup: rename_field(publish_readings, setup.gateway, 100),
        send_denied=publish_without_the_right,
        broker=Site,
    ),
    "Events": Kind(
        "events",
        configure=lambda _, name: ({"mqtt.events.topic": name}, ""),
        send=lambda setup: publish_readings(setup.gateway),
        allow=None,
        lose_field=None,
        can_be_idle=False,
        has_source=False,
    ),
    "Transform": Kind(
        "transform",
        configure=configure_transform,
        send=lambda setup: produce_readings(setup.gateway),
        allow=None,
        lose_field=lambda setup: rename_field(produce_readings, setup.gateway, 1000),
    ),
    "Mirror": Kind(
        "mirror",
        configure=lambda setup, name: ({}, setup.mirror(topics=[name, "mqtt"], target="{topic}")),
        send=lambda setup: produce_readings(setup.gateway),
        allow=allow_mirror,
        lose_field=None,
    ),
    "Status": Kind(
        "status",
        configure=configure_status,
        send=lambda setup: None,
        allow=lambda setup: setup.allow("write", "--topic", "ord", "--prefixed"),
        lose_field=None,
        can_be_idle=False,
    ),
    "Downlink": Kind(
        "downlink",
        configure=configure_downlink,
        send=lambda setup: produce_readings(setup.other),
        allow=allow_downlink,
        lose_field=None,
    ),
    "Publish": Kind(
        "publish",
        configure=lambda _, name: ({"mqtt.publish.rules": f"{name} -> cmd/{{key}}"}, ""),
        send=lambda setup: produce_readings(setup.gateway),
        allow=None,
        lose_field=lambda setup: produce_readings(setup.gateway, key=None),
    ),
    "BridgeForward": Kind(
        "bridge",
        configure=lambda setup, name: ({}, setup.bridge(forward=[f"{name}/#"])),
        send=lambda setup: publish_readings(setup.gateway),
        allow=lambda setup: setup.allow("write", "--mqtt", "#"),
        lose_field=None,
    ),
    "BridgeSubscription": Kind(
        "bridge",
        configure=lambda setup, name: ({}, setup.bridge(filters=[f"{name}/#"])),
        send=publish_at_other_broker,
        allow=lambda setup: setup.allow("read", "--mqtt", "#"),
        lose_field=None,
        notices_typo=False,
    ),
}


def start_with_rights(setup, kind, name):
    if kind.allow:
        kind.allow(setup)
    setup.start(kind, name)
    setup.gateway.cli("topic", "create", "mqtt")


def expect_to_work(setup, kind):
    kind.send(setup)
    row = wait_for_flow(setup.gateway, kind.word, NAME, state="ok")
    assert row["passed"] > 0 and row["last_passed_age_seconds"] is not None

    def has_no_warning():
        # A bridge keeps the position of a replaced filter until the operator forgets it.
        return all(finding["name"] == "readers" for finding in warnings(setup.gateway))

    wait_until(has_no_warning, "the end of all warnings")


def expect_warning(setup, kind, name):
    wait_for_flow(setup.gateway, kind.word, name, state="warning")
    # A bridge also warns while it makes its first connection.
    wait_until(lambda: len(warnings(setup.gateway)) == 1, "a single warning")
    [finding] = warnings(setup.gateway)
    assert name in finding["detail"] and finding["advice"], finding
    assert setup.gateway.metrics().total("sluice_flow_warning", kind=kind.word) == 1


def idle_then_works(setup, kind):
    start_with_rights(setup, kind, NAME)
    publish(setup.gateway.mqtt_port, [("unrelated/topic", READING)])
    if kind.can_be_idle:
        row = flow(setup.gateway, kind.word, NAME)
        assert (row["passed"], row["last_passed_age_seconds"], row["missed"]) == (0, None, 0)
        wait_for_flow(setup.gateway, kind.word, NAME, state="idle")
    expect_to_work(setup, kind)


def mistyped_then_repaired(setup, kind):
    start_with_rights(setup, kind, TYPO)
    kind.send(setup)
    if kind.notices_typo:
        expect_warning(setup, kind, TYPO)
    else:
        wait_for_flow(setup.gateway, kind.word, TYPO, state="idle")
    setup.start(kind, NAME)
    expect_to_work(setup, kind)


def denied_then_repaired(setup, kind):
    setup.start(kind, NAME)
    if kind.send_denied:
        kind.send_denied(setup)
        assert "denied by the ACLs" in flow(setup.gateway, kind.word, NAME)["detail"]
        assert any(NAME in finding["detail"] for finding in warnings(setup.gateway))
        return
    kind.send(setup)
    expect_warning(setup, kind, NAME)
    kind.allow(setup)
    expect_to_work(setup, kind)


def field_disappears_then_repaired(setup, kind):
    start_with_rights(setup, kind, NAME)
    expect_to_work(setup, kind)
    kind.lose_field(setup)
    expect_warning(setup, kind, NAME)
    expect_to_work(setup, kind)
    assert flow(setup.gateway, kind.word, NAME)["missed"] > 0


# Each with whether a kind can meet it.
SITUATIONS = {
    idle_then_works: lambda kind: True,
    mistyped_then_repaired: lambda kind: kind.has_source,
    denied_then_repaired: lambda kind: kind.allow or kind.send_denied,
    field_disappears_then_repaired: lambda kind: kind.lose_field,
}
DEFAULT_CASES = {
    ("Rule", field_disappears_then_repaired),
    ("Transform", field_disappears_then_repaired),
    ("Publish", field_disappears_then_repaired),
    ("Status", denied_then_repaired),
    ("Downlink", mistyped_then_repaired),
    ("BridgeForward", mistyped_then_repaired),
}


def cases():
    for name, kind in KINDS.items():
        for situation, can_meet in SITUATIONS.items():
            marks = [pytest.mark.default] if (name, situation) in DEFAULT_CASES else []
            if can_meet(kind):
                yield pytest.param(kind, situation, marks=marks, id=f"{name}-{situation.__name__}")


@pytest.mark.default
def test_the_table_has_every_kind_of_flow():
    declared = re.findall(r'^    (\w+) => "(\w+)",$', KINDS_FILE.read_text(), re.MULTILINE)
    assert dict(declared) == {name: kind.word for name, kind in KINDS.items()}


@pytest.mark.parametrize(("kind", "situation"), list(cases()))
def test_a_flow(tmp_path, kind, situation):
    with contextlib.ExitStack() as stack:
        setup = Setup(tmp_path, stack)
        situation(setup, kind)
        output = setup.gateway.cli("status", "--flows", "--output=json", check=False).stdout
        assert any(NAME in row["name"] for row in json.loads(output)["flows"])


def test_a_pattern_does_not_hide_the_denial_of_a_named_topic(tmp_path):
    def configure(setup, name):
        return {}, setup.mirror(**{"downlink.topics": [name, "settings.*"]})

    with contextlib.ExitStack() as stack:
        denied_then_repaired(
            Setup(tmp_path, stack), KINDS["Downlink"]._replace(configure=configure)
        )


def test_a_filter_on_a_mixed_topic_is_quiet_while_its_device_is_off(tmp_path):
    _, tables = configure_transform(None, "mqtt")
    with Broker(tmp_path, {}, tables) as gateway:
        publish_readings(gateway, count=100)
        publish(gateway.mqtt_port, [("hall/door", '{"open":true}')] * 2000)
        wait_for_flow(gateway, "transform", "hot", missed=2000, waiting=0, state="ok")
        publish_readings(gateway, RENAMED, 1000)
        wait_for_flow(gateway, "transform", "hot", missed=3000, state="warning")
