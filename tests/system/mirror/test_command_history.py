"""Without a position at the centre, a command is held if it is older than its topic's downlink."""

import time

import pytest

from support import Broker, wait_until
from support.clocks import ClockedBroker
from support.device_commands import (
    TOPIC,
    back_up,
    commands_until,
    held_count,
    mirror_table,
    restore,
    send,
    wait_for_position,
    wait_until_copied,
)
from support.forwarding import LimitedBroker, bridge_table
from support.kafka import Connection, Record, batch
from support.producers import produce
from support.relay import Relay
from support.rules import change, session
from support.site_settings import reload, reloadable
from support.timeline import DAY, HOUR

SETTINGS = {"mqtt.publish.rules": "to.* -> cmd/{key} topic=rule"}
DOORS = "to.doors"


@pytest.fixture
def centre(tmp_path):
    """Gateways reach it through `link`."""
    broker = Broker(tmp_path / "centre")
    broker.link = Relay(broker.bootstrap)
    broker.settings["kafka.advertise"] = broker.link.bootstrap
    with broker:
        for topic in (TOPIC, DOORS):
            broker.cli("topic", "create", topic)
        yield broker
    broker.link.close()


@pytest.fixture
def gateway(tmp_path, centre):
    """It is not started."""
    broker = ClockedBroker(tmp_path, SETTINGS)
    broker.tables = downlink(centre, TOPIC)
    return reloadable(broker)


def downlink(centre, *topics, **keys):
    return mirror_table(centre.link.bootstrap, **{"downlink.topics": topics}, **keys)


def send_old(centre, topic, command, age_seconds, partition=0):
    record = Record(b"valve", command.encode(), int((time.time() - age_seconds) * 1000))
    with Connection(centre.bootstrap) as kafka:
        kafka.produce(topic, partition, batch([record]))


def subscribe(gateway):
    """The valve gets a session. By then, the downlink has stored its start."""
    session(gateway, "valve", "cmd/valve").disconnect()
    wait_until(lambda: "connection to the centre failed" in gateway.log(), "an attempt to connect")


def received(gateway, last):
    return commands_until(session(gateway, "valve"), last)


@pytest.mark.parametrize(
    "error_seconds", [pytest.param(-DAY, marks=pytest.mark.default), 0, 10, DAY]
)
def test_a_restart_before_the_first_contact_holds_only_history(centre, gateway, error_seconds):
    send_old(centre, TOPIC, "old", HOUR)
    centre.link.cut()
    gateway.clock.boot(error_seconds)
    with gateway:
        subscribe(gateway)
        send(centre, "new")
        gateway.stop()
        gateway.start()
        centre.link.mend()
        assert received(gateway, "new") == ["new"]
        assert held_count(gateway) == 1


def test_a_boot_without_the_time_leaves_only_its_own_commands_in_doubt(centre, gateway):
    centre.link.cut()
    gateway.clock.boot(-DAY)
    with gateway:
        subscribe(gateway)
        send_old(centre, TOPIC, "in doubt", 2)
        gateway.stop()
        gateway.clock.boot(-DAY)
        gateway.start()
        send(centre, "new")
        centre.link.mend()
        assert received(gateway, "new") == ["new"]
        assert held_count(gateway) == 1


@pytest.mark.parametrize("is_restored", [False, True])
def test_an_added_topic_holds_its_history(centre, gateway, is_restored):
    with gateway:
        wait_for_position(centre, 0)
        session(gateway, "valve", "cmd/valve").disconnect()
        if is_restored:
            gateway.stop()
            restore(gateway, back_up(gateway))
            gateway.start()
        send_old(centre, DOORS, "old", 0.1)
        centre.link.cut()
        gateway.tables = downlink(centre, "to.*")
        assert reload(gateway) is None
        produce(centre, DOORS, ["new"], key=b"valve")
        gateway.tables = downlink(centre, TOPIC, DOORS)
        assert reload(gateway) is None
        centre.link.mend()
        assert received(gateway, "new") == ["new"]
        assert held_count(gateway) == 1


def test_a_bridge_sends_no_command_from_before_the_first_rule(centre, gateway):
    send_old(centre, TOPIC, "old", 5 * DAY)
    gateway.settings["mqtt.publish.rules"] = "off"
    with LimitedBroker() as remote:
        gateway.tables += bridge_table(remote.port, forward=["cmd/#"])
        with gateway:
            wait_until_copied(gateway, 1)
            change(gateway, SETTINGS)
            send(centre, "new")
            wait_until(lambda: remote.arrivals, "a command")
        assert [arrival.payload for arrival in remote.arrivals] == [b"new"]


def test_a_renamed_mirror_keeps_the_moment(centre, gateway):
    centre.link.cut()
    with gateway:
        subscribe(gateway)
        send(centre, "new")
        gateway.stop()
        gateway.tables = downlink(centre, TOPIC, name="renamed")
        gateway.start()
        centre.link.mend()
        assert received(gateway, "new") == ["new"]


def test_a_timestamp_does_not_matter_after_the_first_fetch(centre, gateway):
    with gateway:
        session(gateway, "valve", "cmd/valve").disconnect()
        send(centre, "first")
        wait_for_position(centre, 1)
        gateway.stop()
        centre.cli("group", "delete", "plant.sluice-downlink.hq")
        send_old(centre, TOPIC, "computed from an old reading", DAY)
        send(centre, "last")
        gateway.start()
        assert received(gateway, "last") == ["first", "computed from an old reading", "last"]


def test_a_restore_resets_the_moment_for_a_partition_that_the_backup_lacks(centre, gateway):
    with gateway:
        session(gateway, "valve", "cmd/valve").disconnect()
        wait_for_position(centre, 0)
        gateway.stop()
        centre.cli("topic", "alter", TOPIC, "--partitions", 2)
        produce(centre, TOPIC, ["old"], 1, b"valve")
        restore(gateway, back_up(gateway))
        centre.link.cut()
        gateway.start()
        produce(centre, TOPIC, ["new"], 1, b"valve")
        centre.link.mend()
        assert received(gateway, "new") == ["new"]
        assert held_count(gateway) == 1


def test_a_move_resets_the_moment_also_for_a_topic_that_only_the_new_centre_has(
    tmp_path, centre, gateway
):
    gateway.tables = downlink(centre, "to.*")
    with gateway, Broker(tmp_path / "new-centre") as new_centre:
        session(gateway, "valve", "cmd/valve").disconnect()
        wait_for_position(centre, 0)
        new_centre.cli("topic", "create", "to.lights")
        send_old(new_centre, "to.lights", "copy", 0.1)
        gateway.tables = mirror_table(new_centre.bootstrap, **{"downlink.topics": ["to.*"]})
        assert reload(gateway) is None
        produce(new_centre, "to.lights", ["new"], key=b"valve")
        assert received(gateway, "new") == ["new"]
        assert held_count(gateway) == 1


def test_a_failover_before_the_first_contact_holds_only_history(make_cluster, centre):
    send_old(centre, TOPIC, "old", HOUR)
    centre.link.cut()
    cluster = make_cluster(settings=SETTINGS)
    for node in cluster.nodes:
        node.stop()
        node.tables = downlink(centre, TOPIC)
    cluster.start()
    subscribe(cluster.nodes[0])
    send(centre, "new")
    for node in cluster.nodes:
        node.stop()
        node.start()
    cluster.nodes[1].kill()
    centre.link.mend()
    wait_for_position(centre, 2)
    marks = [dict(record.headers).get("mqtt.repeat") for record in cluster.read(TOPIC)]
    assert marks == [b"possible", None]
