"""`start = "latest"` of a mirror, and `forward.start` of a bridge (docs/reference/mirror.md)."""

import contextlib

import pytest

from support import Broker, desired_state, free_port, losses, site_settings, wait_until
from support.forwarding import LimitedBroker, bridge_table
from support.producers import produce, publish
from support.readers import FAST_RETENTION, count, run_retention, wait_for_readers
from support.secure import table
from support.verification import verify

LATEST = {"forward.start": "latest"}


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


@pytest.fixture
def centre(stack, tmp_path):
    return stack.enter_context(Broker(tmp_path / "centre"))


@pytest.fixture
def gateway(stack, tmp_path):
    """It has one old record in the topics `mqtt` and `other`."""
    broker = stack.enter_context(Broker(tmp_path / "gateway", FAST_RETENTION | {"shards": 2}))
    send(broker, "old")
    broker.cli("topic", "create", "other")
    produce(broker, "other", ["old"])
    return broker


def mirror(centre=None, **keys):
    """Without a centre, its link is down."""
    bootstrap = centre.bootstrap if centre else f"127.0.0.1:{free_port()}"
    own = {"name": "hq", "bootstrap": bootstrap, "topics": ["mqtt"], "start": "latest"}
    return table("mirror", own | {"linger.ms": 0} | keys)


def apply(broker, text):
    site_settings.apply(broker, text, "--force")


def send(broker, *payloads):
    publish(broker.mqtt_port, [("plant/a", payload) for payload in payloads])


def restart(broker, tables):
    broker.kill()
    broker.tables = tables
    broker.start()


def values_until(centre, topic, last):
    def read():
        values = centre.cli("consume", topic, "-e", "-f", "%v\n", check=False).stdout.split()
        return last in values and values

    return wait_until(read, f"{last} in {topic} at the centre")


def payloads_until(cloud, last):
    wait_until(lambda: last.encode() in cloud.first_copies(), f"{last} at the remote broker")
    return [payload.decode() for payload in cloud.first_copies()]


@pytest.mark.parametrize("partitions", [pytest.param("sticky", marks=pytest.mark.default), "key"])
def test_only_a_replay_sends_the_history(gateway, centre, partitions):
    centre.cli("topic", "create", "mqtt", "moved", "--partitions", 3)
    apply(gateway, mirror(centre, partitions=partitions))
    send(gateway, "new")
    assert values_until(centre, "mqtt", "new") == ["new"]
    wait_for_readers(gateway, "lag_records", mirror=0)
    assert verify(gateway) == {"present": 1}
    apply(gateway, mirror(centre, partitions=partitions, target="moved"))
    assert values_until(centre, "moved", "new") == ["new"]
    gateway.cli("mirror", "replay", "hq", "--topic", "mqtt", "--from", "start", "--wait")
    assert values_until(centre, "moved", "old") == ["new", "old", "new"]
    assert losses.entries(gateway) == set()


@pytest.mark.parametrize("partitions", ["sticky", "key"])
def test_a_crash_a_new_topic_and_a_new_partition_skip_nothing(gateway, centre, partitions):
    restart(gateway, mirror(partitions=partitions))
    send(gateway, "first")
    restart(gateway, "")
    gateway.cli("topic", "create", "later")
    gateway.cli("topic", "alter", "other", "--partitions", 2)
    produce(gateway, "later", ["new"])
    produce(gateway, "other", ["new"])
    produce(gateway, "other", ["added"], partition=1)
    restart(gateway, mirror(centre, partitions=partitions, topics=["*"]))
    assert values_until(centre, "mqtt", "first") == ["first"]
    assert values_until(centre, "later", "new") == ["new"]
    values_until(centre, "other", "added")
    assert sorted(values_until(centre, "other", "new")) == ["added", "new"]


@pytest.mark.parametrize("partitions", ["sticky", "key"])
def test_an_existing_mirror_and_bridge_keep_their_backlog(stack, gateway, centre, partitions):
    cloud = stack.enter_context(LimitedBroker())
    apply(gateway, mirror(start="earliest", partitions=partitions) + bridge_table(free_port()))
    wait_for_readers(gateway, "lag_records", mirror=1, bridge=1)
    apply(gateway, mirror(centre, partitions=partitions) + bridge_table(cloud.port, **LATEST))
    assert values_until(centre, "mqtt", "old") == payloads_until(cloud, "old") == ["old"]
    apply(gateway, mirror(centre, partitions=partitions, target="moved"))
    assert values_until(centre, "moved", "old") == ["old"]


@pytest.mark.parametrize("partitions", ["sticky", "key"])
def test_the_history_is_neither_held_nor_lost(gateway, partitions):
    apply(gateway, mirror(partitions=partitions) + bridge_table(free_port(), **LATEST))
    wait_for_readers(gateway, "lag_records", mirror=0, bridge=0)
    gateway.kill()
    gateway.start()
    wait_for_readers(gateway, "lag_records", mirror=0, bridge=0)
    run_retention(gateway)
    wait_until(lambda: count(gateway) == 0, "the deletion of the history")
    send(gateway, "new")
    run_retention(gateway)
    assert count(gateway) == 1
    assert losses.entries(gateway) == set()


def test_a_new_centre_does_not_miss_the_history(stack, tmp_path, gateway, centre):
    apply(gateway, mirror(centre))
    send(gateway, "first")
    wait_for_readers(gateway, "lag_records", mirror=0)
    other = stack.enter_context(Broker(tmp_path / "other"))
    apply(gateway, mirror(other))
    send(gateway, "second")
    values_until(other, "mqtt", "second")
    gateway.cli("mirror", "replay", "hq", "--topic", "mqtt", "--from", "lost", "--wait")
    assert values_until(other, "mqtt", "first") == ["second", "first"]


@pytest.mark.default
def test_a_bridge_sends_the_current_values_and_new_messages(stack, gateway):
    cloud = stack.enter_context(LimitedBroker())
    publish(
        gateway.mqtt_port, [("plant/state", "replaced"), ("plant/state", "retained")], retain=True
    )
    gateway.cli("topic", "create", desired_state.TOPIC, *desired_state.COMPACT)
    desired_state.write(gateway, "valve", "outdated", "desired")
    gateway.settings |= desired_state.SETTINGS
    keys = LATEST | {"forward": ["plant/#", "set/#"]}
    restart(gateway, bridge_table(free_port(), **keys))
    send(gateway, "new")
    restart(gateway, bridge_table(cloud.port, **keys))
    for payload in ("new", "retained", "desired"):
        payloads_until(cloud, payload)
    assert sorted(cloud.first_copies()) == [b"desired", b"new", b"retained"]
    gateway.cli("mqtt", "replay", "cloud", "--topic", "mqtt", "--from", "start")
    payloads_until(cloud, "old")


def test_a_bridge_sends_the_desired_values_of_a_later_rule(stack, gateway):
    cloud = stack.enter_context(LimitedBroker())
    gateway.cli("topic", "create", desired_state.TOPIC, *desired_state.COMPACT)
    desired_state.write(gateway, "valve", "desired")
    bridge = bridge_table(cloud.port, forward=["plant/#", "set/#"], **LATEST)
    apply(gateway, bridge)
    send(gateway, "new")
    payloads_until(cloud, "new")
    apply(gateway, 'mqtt.publish.rules = "settings -> set/{key} retain=true"\n' + bridge)
    assert payloads_until(cloud, "desired") == ["new", "desired"]


def test_a_bridge_that_returns_to_its_destination_gets_no_history(stack, gateway):
    cloud = stack.enter_context(LimitedBroker())
    apply(gateway, bridge_table(cloud.port, **LATEST))
    apply(gateway, bridge_table(free_port(), **LATEST))
    send(gateway, "new")
    wait_for_readers(gateway, "lag_records", bridge=1)
    apply(gateway, bridge_table(cloud.port, **LATEST))
    assert payloads_until(cloud, "new") == ["new"]


@pytest.mark.default
def test_the_plan_says_that_a_new_transform_brings_the_history_along(gateway, tmp_path):
    def plan(text):
        (tmp_path / "site.toml").write_text(text)
        done = gateway.cli("site", "apply", "--dry-run", "--force", tmp_path / "site.toml")
        return " ".join((done.stdout + done.stderr).split())

    keys = {"name": "thin", "builtin": "deadband", "input.topic": "mqtt", "var.DEADBAND": "2"}
    transform = table("transform", keys | {"output.topics": ["changes"]})
    notice = "Mirror hq also sends what transform thin makes of the stored records of mqtt"
    assert notice in plan(transform + mirror(topics=["changes"]))
    assert notice not in plan(transform + mirror(topics=["other"]))
    assert notice not in plan(transform + mirror(topics=["changes"], start="earliest"))
    site_settings.apply(gateway, transform)
    assert notice not in plan(transform + mirror(topics=["changes"]))
