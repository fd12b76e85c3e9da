"""Wrong clocks: one is outvoted, and a jump of all makes nothing older."""

import contextlib
import time

import pytest

from support import mqtt_client, wait_until
from support.cluster import Cluster
from support.kafka import EARLIEST, Connection, Record, batch
from support.mqtt5_client import Client5
from support.timeline import HOUR, Timeline
from support.two_gateways import WitnessedCluster, roles, wait_for_health
from support.wall_clock import WallClock

DAY_SECONDS = 86_400
MONTH_SECONDS = 30 * DAY_SECONDS
INVALID_TIMESTAMP = 32
CHECK_SECONDS = 0.1
SETTINGS = {"log.retention.check.interval.ms": int(CHECK_SECONDS * 1000)}
SESSIONS = "__mqtt_sessions"


@pytest.fixture
def make_site(make_cluster):
    """A cluster that is not started yet, whose nodes have a `clock` each."""

    def make(count=3, kind=Cluster):
        cluster = make_cluster(count, SETTINGS, start=False, kind=kind)
        for node in cluster.nodes:
            node.clock = WallClock(node.config_file.parent)
            node.prefix = [
                "env",
                *(f"{key}={text}" for key, text in node.clock.environment.items()),
            ]
        return cluster

    return make


def now_ms(shift_seconds=0):
    return int((time.time() + shift_seconds) * 1000)


def create(cluster, topic, leader, **configs):
    """A topic that keeps records for a day, with one record of now."""
    replicas = [leader.node_id, *(one.node_id for one in cluster.live() if one is not leader)]
    configs = {"retention.ms": DAY_SECONDS * 1000, **configs}
    cluster.create_topic(topic, configs=configs, replicas=replicas)
    cluster.leader(topic, among=[leader])
    cluster.produce(topic, 0, batch([Record(b"key", b"kept", now_ms())]))


def values(cluster, topic):
    return [record.value for record in cluster.read(topic)]


def add_expired(cluster, leader):
    """A topic whose record has expired by every clock that is at most a month slow."""
    topic = f"expired-{time.monotonic_ns()}"
    cluster.create_topic(topic, configs={"retention.ms": 1000}, replicas=[leader.node_id])
    cluster.produce(topic, 0, batch([Record(None, b"old", now_ms(-3 * MONTH_SECONDS))]))
    return topic


def wait_until_deleted(leader, topic):
    with Connection(leader.bootstrap) as kafka:
        wait_until(lambda: kafka.offset(topic, 0, EARLIEST) == 1, f"retention on {leader}")


def wait_for_retention(cluster, leader):
    """Returns when a retention check has visited all partitions of this node."""
    for _ in range(2):
        wait_until_deleted(leader, add_expired(cluster, leader))


def connect(node, client_id, **options):
    def attempt():
        with contextlib.suppress(mqtt_client.Closed, AssertionError):
            client = Client5(node.mqtt_port, client_id, **options)
            return client if client.code == 0 else None

    return wait_until(attempt, f"{node} to accept {client_id}")


def leave_mqtt_state(node):
    """A session, a message for it and a retained message, which all live for an hour."""
    display = connect(node, "display", clean=False, session_expiry=3600)
    display.subscribe(1, ("plant/#", 1))
    display.disconnect()
    sensor = connect(node, "sensor")
    sensor.publish("plant/pump", "on", qos=1, packet_id=1, retain=True, message_expiry=3600)
    sensor.acknowledged(mqtt_client.PUBACK, 1)
    sensor.disconnect()
    wait_until(lambda: not node.admin_json("/mqtt")["clients"], "the clients to disconnect")


def assert_mqtt_state_is_kept(node):
    display = connect(node, "display", clean=False, session_expiry=3600)
    assert display.session_present
    assert display.message().payload == b"on"
    reader = connect(node, "reader")
    reader.subscribe(1, ("plant/pump", 1))
    assert reader.message().retain


@pytest.mark.default
def test_a_leader_whose_clock_jumps_ahead_deletes_nothing_and_is_named(make_site):
    cluster = make_site()
    cluster.start()
    leave_mqtt_state(cluster.nodes[0])
    leader = cluster.leader(SESSIONS)
    create(cluster, "orders", leader)
    leader.clock.set(MONTH_SECONDS)
    wait_for_retention(cluster, leader)
    assert values(cluster, "orders") == [b"kept"]
    assert_mqtt_state_is_kept(leader)

    named = f"node {leader.node_id} is 30 days ahead"
    for node in cluster.nodes:
        wait_for_health(node, healthy=False, time_agreed=True, clocks_skewed=[leader.node_id])
    other = cluster.others(leader)[0]
    for command in (["cluster", "health"], ["status"]):
        result = other.cli(*command, "--output", "json", check=False)
        assert (result.returncode, named in result.stdout.replace(")", "")) == (1, True)
    skews = {
        labels["node"]: round(value / DAY_SECONDS)
        for name, labels, value in other.metrics().samples
        if name == "sluice_cluster_clock_skew_seconds"
    }
    assert skews == {"1": 0, "2": 0, "3": 0, str(leader.node_id): 30}
    leader.clock.set(0)
    wait_for_health(other, healthy=True, clocks_skewed=[])


@pytest.mark.parametrize("shift", [-MONTH_SECONDS, 60 - time.time()], ids=["slow", "unset"])
def test_a_slow_leader_stamps_the_agreed_time_and_accepts_producers(make_site, shift):
    cluster = make_site()
    cluster.start()
    connect(cluster.nodes[0], "first", clean=False, session_expiry=1).disconnect()
    leader = cluster.leader(SESSIONS)
    leader.clock.set(shift)
    create(cluster, "created", leader)
    create(cluster, "appended", leader, **{"message.timestamp.type": "LogAppendTime"})
    assert abs(cluster.read("appended")[0].timestamp - now_ms()) < 300_000
    leave_mqtt_state(leader)
    leader.kill()
    successor = cluster.leader("appended")
    wait_for_retention(cluster, successor)
    assert values(cluster, "appended") == [b"kept"]
    assert_mqtt_state_is_kept(successor)


def test_a_node_that_starts_with_a_wrong_clock_expires_nothing_without_a_majority(make_site):
    cluster = make_site()
    first, second, third = cluster.nodes
    cluster.start()
    create(cluster, "orders", first, **{"message.timestamp.after.max.ms": 3_600_000})
    leave_mqtt_state(first)
    for node in cluster.nodes:
        node.stop()
    first.clock.set(MONTH_SECONDS)
    cluster.start(first, second)
    problems = wait_for_health(second, time_agreed=False, clocks_skewed=[1, 2])["problems"]
    assert any("nothing expires" in problem for problem in problems)
    assert first.metrics().total("sluice_cluster_time_agreed") == 0
    expired = add_expired(cluster, first)
    cluster.produce("orders", 0, batch([Record(b"key", b"accepted", now_ms())]))
    time.sleep(20 * CHECK_SECONDS)
    assert values(cluster, expired) == [b"old"]
    assert_mqtt_state_is_kept(first)
    cluster.start(third)
    wait_until_deleted(first, expired)
    assert values(cluster, "orders") == [b"kept", b"accepted"]
    with Connection(cluster.leader("orders").bootstrap) as kafka:
        ahead = batch([Record(b"key", b"refused", now_ms(MONTH_SECONDS))])
        assert kafka.try_produce("orders", 0, ahead).error_code == INVALID_TIMESTAMP


@pytest.mark.parametrize("is_at_boot", [False, True])
def test_a_jump_of_all_clocks_expires_nothing_even_after_a_restart(make_site, is_at_boot):
    cluster = make_site()
    cluster.start()
    first = cluster.nodes[0]
    create(cluster, "orders", first)
    connect(first, "display", clean=False, session_expiry=3600).disconnect()
    wait_for_retention(cluster, first)
    for restarts in (is_at_boot, True):
        for node in cluster.nodes if restarts else []:
            node.kill()
        for node in cluster.nodes:
            node.clock.set(MONTH_SECONDS)
        if restarts:
            cluster.start()
        wait_for_health(first, healthy=True, clocks_skewed=[])
        wait_for_retention(cluster, cluster.leader("orders"))
        assert values(cluster, "orders") == [b"kept"]
    assert connect(first, "display", clean=False, session_expiry=3600).session_present


def test_a_jump_of_all_clocks_is_reported_until_they_return(make_site):
    cluster = make_site()
    cluster.start()
    first = cluster.nodes[0]
    wait_for_health(first, time_agreed=True)
    for node in cluster.nodes:
        node.clock.set(MONTH_SECONDS)
    wait_until(lambda: "jumped 30 days ahead" in first.status_text(), "the warning")
    for node in cluster.nodes:
        node.clock.set(0)
    wait_until(lambda: "jumped" not in first.status_text(), "its end")


def test_a_site_on_a_saved_time_takes_correct_records_and_ages_them_across_restarts(make_site):
    cluster = make_site()
    for node in cluster.nodes:
        node.clock.set(-MONTH_SECONDS)
    cluster.start()
    create(cluster, "orders", cluster.nodes[0], **{"retention.ms": 20_000})
    # No single run lasts as long as the retention.
    for _ in range(3):
        time.sleep(7)
        for node in cluster.nodes:
            node.stop()
        cluster.start()
    wait_for_retention(cluster, cluster.leader("orders"))
    assert values(cluster, "orders") == []


def test_a_witness_decides_between_two_gateways(make_site):
    cluster = make_site(kind=WitnessedCluster)
    first = cluster.nodes[0]
    first.clock.set(MONTH_SECONDS)
    cluster.start()
    wait_for_health(first, time_agreed=True, clocks_skewed=[1], failures_tolerated=1)
    create(cluster, "orders", first)
    wait_for_retention(cluster, first)
    assert values(cluster, "orders") == [b"kept"]


def test_a_standby_stops_the_expiry_of_a_primary_with_another_time(make_site):
    cluster = make_site(2)
    cluster.start()
    primary, standby = cluster.nodes
    wait_until(lambda: roles(primary) == {1: "data", 2: "standby"}, "a standby")
    create(cluster, "orders", primary)
    standby.kill()
    wait_for_health(primary, nodes_down=[2])
    wait_for_retention(cluster, primary)
    primary.clock.set(MONTH_SECONDS)
    wait_for_health(primary, time_agreed=False, clocks_skewed=[1])
    time.sleep(20 * CHECK_SECONDS)
    assert values(cluster, "orders") == [b"kept"]


def test_a_primary_that_starts_without_its_standby_expires_after_an_hour(make_site, tmp_path):
    cluster, timeline = make_site(2), Timeline(tmp_path)
    cluster.start()
    primary, standby = cluster.nodes
    wait_until(lambda: roles(primary) == {1: "data", 2: "standby"}, "a standby")
    create(cluster, "orders", primary)
    standby.kill()
    primary.kill()
    primary.clock.set(MONTH_SECONDS)
    variables = timeline.environment(primary.clock)
    primary.prefix = ["env", *(f"{key}={text}" for key, text in variables.items())]
    primary.start()
    wait_for_health(primary, time_agreed=False)
    timeline.skip(HOUR)
    wait_for_retention(cluster, primary)
    assert values(cluster, "orders") == [b"kept"]
