"""A bridge gets desired state as a subscriber does: the current values, and no replaced one."""

import pytest

from support import Broker, cluster_mqtt, wait_until
from support.cluster import Cluster
from support.desired_state import COMPACT, SETTINGS, TOPIC, downlink, write
from support.device_commands import back_up, restore
from support.forwarding import (
    LimitedBroker,
    bridge_table,
    forwarding,
    retained_values,
    wait_for_counts,
)
from support.producers import deliver, publish
from support.rules import findings

CURRENT = {"set/boiler": b"45", "set/pump": b"on"}


def table(port, **keys):
    return bridge_table(port, **{"forward": ["set/#"]} | keys)


def write_history(broker):
    broker.cli("topic", "create", TOPIC, "--partitions", 2, *COMPACT)
    write(broker, "boiler", "90", "20")
    write(broker, "purge", "open")
    write(broker, "purge", None, partition=1)
    write(broker, "boiler", "45", partition=1)
    write(broker, "pump", "on")


def values_at(remote):
    """Each value that has arrived, also if it has arrived twice."""
    return sorted((topic, payload) for topic, payload, _ in list(remote.arrivals) if payload)


def wait_for_values(remote, expected):
    wait_until(lambda: set(expected.items()) <= set(values_at(remote)), f"the values {expected}")


def restart_with(gateway, tables):
    gateway.stop()
    gateway.tables = tables
    gateway.start()


@pytest.fixture
def gateway(tmp_path):
    with Broker(tmp_path / "gateway", SETTINGS) as started:
        write_history(started)
        yield started


@pytest.mark.parametrize(
    "keys",
    [
        pytest.param({}, marks=pytest.mark.default),
        {"forward.retain": False},
    ],
)
def test_a_new_and_a_moved_bridge_send_only_the_current_values(gateway, keys):
    for _ in range(2):
        with LimitedBroker() as remote:
            restart_with(gateway, table(remote.port, **keys))
            wait_for_values(remote, CURRENT)
            wait_for_counts(gateway, lag_records=0)
            assert values_at(remote) == sorted(CURRENT.items())


def test_values_that_are_replaced_during_an_outage_are_not_sent(gateway):
    with LimitedBroker() as remote:
        remote.is_up = False
        restart_with(gateway, table(remote.port))
        for value in range(50):
            write(gateway, "fan", str(value))
            # This takes long enough for the bridge to read most of them one by one.
            gateway.cli("topic", "list")
        remote.is_up = True
        wait_for_values(remote, CURRENT | {"set/fan": b"49"})
        assert len(values_at(remote)) == 3


@pytest.mark.parametrize(
    "keys",
    [
        pytest.param({}, marks=pytest.mark.default),
        {"forward": ["set/# qos=0"]},
        {"filters": ["#"]},
        {"filters": ["#"], "protocol.version": "3.1.1"},
    ],
)
def test_a_broker_that_has_lost_the_values_gets_them_again(gateway, make_mosquitto, keys):
    remote = make_mosquitto()
    restart_with(gateway, table(remote.port, **keys))
    wait_until(lambda: retained_values(remote.port) == CURRENT, "the values")
    publish(gateway.mqtt_port, [("set/boiler", b"client"), ("set/a/b", b"client")], True)
    expected = CURRENT | {"set/a/b": b"client"}
    wait_until(lambda: retained_values(remote.port) == expected, "the client's message")
    remote.stop()
    remote.start()
    wait_until(lambda: retained_values(remote.port) == expected, "the values after the loss")
    wait_for_counts(gateway, lag_records=0, missing_records=0)


def test_a_reconnect_sends_nothing_again(gateway, make_mosquitto):
    remote = make_mosquitto()
    restart_with(gateway, table(remote.port))
    wait_until(lambda: retained_values(remote.port) == CURRENT, "the values")
    wait_for_counts(gateway, lag_records=0)
    restart_with(gateway, gateway.tables)
    write(gateway, "fan", "on")
    wait_until(lambda: "set/fan" in retained_values(remote.port), "the new value")
    assert forwarding(gateway)["messages"] == 1


@pytest.mark.parametrize("retains", [False, True])
def test_a_retry_sends_only_the_dead_letters_that_are_still_current(gateway, retains):
    """With `retains`, the missing session at this broker brings the current value too."""
    large = "x" * 2000
    keys = {"forward.retain": retains}
    with LimitedBroker() as remote:
        restart_with(gateway, table(remote.port, **keys | {"forward.message.max.bytes": 1024}))
        write(gateway, "fan", large)
        write(gateway, "valve", large)
        wait_for_counts(gateway, dead_letters=2)
        write(gateway, "fan", "off")
        wait_for_values(remote, {"set/fan": b"off"})
        restart_with(gateway, table(remote.port, **keys))
        gateway.cli("mqtt", "retry", "cloud")
        wait_for_values(remote, {"set/valve": large.encode()})
        wait_for_counts(gateway, lag_records=0)
        large_ones = {arrival for arrival in remote.arrivals if len(arrival.payload) > 1024}
        assert large_ones == {("set/valve", large.encode(), retains)}


def test_a_restored_gateway_forwards_no_value_until_it_has_caught_up(tmp_path):
    with Broker(tmp_path / "centre") as centre, LimitedBroker() as remote:
        write_history(centre)
        with Broker(tmp_path / "gateway", SETTINGS, downlink(centre)) as gateway:
            wait_until(lambda: retained_values(gateway.mqtt_port) == CURRENT, "the copy")
            gateway.stop()
            restore(gateway, back_up(gateway))
            write(centre, "boiler", "50", "55", partition=1)
            centre.stop()
            gateway.tables += table(remote.port)
            gateway.start()
            publish(gateway.mqtt_port, [("set/a/b", b"reading")])
            wait_for_values(remote, {"set/a/b": b"reading"})
            assert findings(gateway, f"table {TOPIC}")
            centre.start()
            expected = CURRENT | {"set/boiler": b"55", "set/a/b": b"reading"}
            wait_for_values(remote, expected)
            assert values_at(remote) == sorted(expected.items())


def test_a_new_home_sends_the_values_to_a_broker_that_has_lost_them(tmp_path, make_mosquitto):
    remote = make_mosquitto()
    cluster = Cluster(tmp_path, 3, SETTINGS)
    for node in cluster.nodes:
        node.tables = table(remote.port)
    with cluster:
        cluster.nodes[0].cli("topic", "create", TOPIC, "--partitions", 3, *COMPACT)
        for key, value in ("boiler", b"90"), ("pump", b"on"), ("boiler", b"45"):
            deliver(cluster.nodes[0], TOPIC, [value], key=key.encode())
        wait_until(lambda: retained_values(remote.port) == CURRENT, "the values")
        cluster.wait_until_in_sync(TOPIC)
        home = cluster_mqtt.home(cluster)
        wait_for_counts(home, lag_records=0)
        home.kill()
        remote.stop()
        remote.start()
        wait_until(lambda: retained_values(remote.port) == CURRENT, "the values after the loss")


@pytest.mark.parametrize("earlier_rule", ["old/{key} retain=true", "set/{key} topic=rule"])
def test_a_rule_that_changes_at_a_restart_sends_the_values_once(gateway, earlier_rule):
    with LimitedBroker() as remote:
        gateway.settings["mqtt.publish.rules"] = f"{TOPIC} -> {earlier_rule}"
        # Otherwise the missing session at this broker would bring the values.
        keys = {"forward": ["old/#", "set/#"], "forward.retain": False}
        restart_with(gateway, table(remote.port, **keys))
        write(gateway, "fan", "last")
        wait_until(lambda: b"last" in remote.first_copies(), "the last value")
        write(gateway, "fan", None)
        wait_for_counts(gateway, lag_records=0)
        gateway.stop()
        remote.arrivals.clear()
        gateway.settings |= SETTINGS
        gateway.start()
        wait_for_values(remote, CURRENT)
        wait_for_counts(gateway, lag_records=0)
        restart_with(gateway, gateway.tables)
        write(gateway, "valve", "open")
        wait_for_values(remote, {"set/valve": b"open"})
        assert values_at(remote) == sorted((CURRENT | {"set/valve": b"open"}).items())
