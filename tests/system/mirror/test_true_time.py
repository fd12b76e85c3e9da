"""A reading reaches the centre with its true time (docs/features/readings/time.md)."""

import contextlib
import csv
import datetime
import json
import time

import pytest

from support import Broker, page, run_sluice, wait_until
from support.cluster import Cluster
from support.http_ingest import Http, listen
from support.kafka import EARLIEST, Connection, Record, batch
from support.producers import produce_at, publish
from support.secure import table
from support.true_time import DAY, HOUR, YEAR, BridgeTarget, Uplink, clocked_gateway, is_marked
from support.two_gateways import roles, wait_for_health
from support.verification import advised_commands, follow_advice
from support.wall_clock import WallClock

PROMPT_RETENTION = {"log.retention.check.interval.ms": 500}
KAFKA_4_LIMIT = "message.timestamp.after.max.ms=3600000"


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


def iso(seconds):
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def findings(gateway, name):
    checks = gateway.admin_json("/status")["checks"]
    return [one["detail"] for one in checks if one["name"] == name and one["status"] != "ok"]


def losses(gateway):
    rows = gateway.admin_json("/losses")["losses"]
    return [(row["cause"], row["first_offset"], row["last_offset"]) for row in rows]


@pytest.mark.parametrize("hours", [pytest.param(-3, marks=pytest.mark.default), 3, -24 * 400])
def test_a_step_corrects_what_the_broker_has_stamped_and_nothing_else(stack, tmp_path, hours):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, hours * HOUR, {"shards": 2})
    http = Http(listen(gateway))
    stack.enter_context(gateway)
    gateway.cli("topic", "create", "stamped", "-c", "message.timestamp.type=LogAppendTime")
    uplink.publish(gateway, b"mqtt")
    uplink.written_at |= dict.fromkeys([b"http", b"own", b"kafka", b"appended"], time.time())
    assert http.post("/topics/mqtt", b"http").status == 200
    own = {"value": {"type": "STRING", "data": "own"}, "timestamp": iso(clock.now_ms() / 1000)}
    assert http.post("/v3/clusters/c/topics/mqtt/records", json.dumps(own)).status == 200
    produce_at(gateway, "mqtt", b"kafka", clock.now_ms())
    produce_at(gateway, "stamped", b"appended", 1)
    gateway.kill()
    gateway.start()
    clock.set(0)
    uplink.publish(gateway, b"after")
    gateway.stop()
    clock.boot(0)
    gateway.start()
    uplink.mend(gateway)
    assert uplink.errors(uplink.received(5) + uplink.received(1, "stamped")) == [
        (b"mqtt", 0, hours),
        (b"http", 0, hours),
        (b"own", hours, None),
        (b"kafka", 0, hours),
        (b"after", 0, None),
        (b"appended", 0, hours),
    ]
    with Connection(gateway.bootstrap) as kafka:
        assert uplink.errors(kafka.read("mqtt"))[0] == (b"mqtt", hours, None)


def test_bridged_messages_and_the_outputs_of_transforms_are_corrected(stack, tmp_path):
    uplink, remote = Uplink(stack, tmp_path), stack.enter_context(Broker(tmp_path / "remote"))
    gateway, clock = clocked_gateway(tmp_path, uplink, -3 * HOUR)
    with gateway:
        for topic in ("mqtt", "copy"):
            gateway.cli("topic", "create", topic)
    address = f"mqtt://127.0.0.1:{remote.mqtt_port}"
    gateway.tables += table("mqtt.bridge", {"name": "b", "address": address, "filters": ["#"]})
    keys = {"name": "copy", "builtin": "keep", "var.FIELDS": "n", "input.topic": "mqtt"}
    gateway.tables += table("transform", keys | {"output.topics": ["copy"]})
    stack.enter_context(gateway)
    value = b'{"n":1}'
    uplink.written_at[value] = time.time()

    def is_copied():
        publish(remote.mqtt_port, [("plant/boiler", value)])
        with Connection(gateway.bootstrap) as kafka:
            return kafka.read("copy")

    wait_until(is_copied, "the bridge and the transform")
    clock.set(0)
    uplink.mend(gateway)
    for topic in ("mqtt", "copy"):
        assert uplink.errors(uplink.received(1, topic))[0] == (value, 0, -3)


def test_a_time_that_the_clock_shows_in_two_boots_is_corrected_only_in_the_second(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, -9 * HOUR)
    stack.enter_context(gateway)
    uplink.publish(gateway, b"first boot")
    gateway.kill()
    clock.boot(-9 * HOUR - 5)
    gateway.start()
    uplink.publish(gateway, b"second boot")
    clock.synchronize()
    uplink.mend(gateway)
    records = uplink.received(2)
    assert uplink.errors(records) == [(b"first boot", -9, None), (b"second boot", 0, -9)]
    assert [is_marked(one) for one in records] == [True, False]


@pytest.mark.parametrize(
    ("jump", "shows_clock"), [(10 * YEAR, False), (-10 * YEAR, False), (30 * DAY, True)]
)
def test_a_jump_that_returns_moves_no_right_time(stack, tmp_path, jump, shows_clock):
    uplink = Uplink(stack, tmp_path, shows_clock)
    gateway, clock = clocked_gateway(tmp_path, uplink)
    stack.enter_context(gateway)
    uplink.publish(gateway, b"before")
    clock.set(jump)
    uplink.mend(gateway)
    uplink.received(1)
    uplink.link.cut()
    uplink.publish(gateway, b"during")
    clock.set(0)
    uplink.mend(gateway)
    expected = [(b"before", 0, None), (b"during", 0, jump // HOUR)]
    assert uplink.errors(uplink.received(2)) == expected


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize(("action", "error"), [("drop", (0, 3)), ("hold", (3, None))])
def test_a_batch_in_flight_during_a_step_arrives_once(stack, tmp_path, action, error, is_killed):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, 3 * HOUR)
    stack.enter_context(gateway)
    uplink.mend(gateway)
    uplink.publish(gateway, b"first")
    uplink.received(1)
    uplink.link.arm(action)
    uplink.publish(gateway, b"in flight")
    assert (uplink.link.answered if action == "hold" else uplink.link.seen).wait(30)
    uplink.link.cut()
    clock.set(0)
    uplink.publish(gateway, b"last")
    if is_killed:
        gateway.kill()
        gateway.start()
    uplink.mend(gateway)
    expected = [(b"first", 3, None), (b"in flight", *error), (b"last", 0, None)]
    assert uplink.errors(uplink.received(3)) == expected


@pytest.mark.parametrize("steps_first", [False, True])
def test_a_new_leader_corrects_what_the_old_one_has_stamped(stack, tmp_path, steps_first):
    uplink, clock = Uplink(stack, tmp_path), WallClock(tmp_path)
    clock.boot(-3 * HOUR)
    cluster = Cluster(tmp_path / "site")
    for node in cluster.nodes:
        node.tables, node.environment = uplink.mirror, clock.environment
    stack.enter_context(cluster)
    cluster.create_topic("mqtt", 1)
    cluster.wait_until_in_sync("mqtt")
    leader = cluster.leader("mqtt")
    for node in cluster.nodes:
        uplink.publish(node, b"at %d" % node.node_id)
    # Nodes exchange their periods within a second of their start.
    time.sleep(3)
    if steps_first:
        clock.set(0)
        time.sleep(3)
    leader.kill()
    clock.set(0)
    survivor = cluster.leader("mqtt", among=cluster.others(leader))
    wait_until(lambda: findings(survivor, "clock"), "the cluster to notice the step")
    uplink.link.mend()
    assert [error[1:] for error in uplink.errors(uplink.received(3))] == [(0, -3)] * 3


def stopped_cluster(stack, directory, count, tables):
    """A cluster after a power cut, whose nodes have a `clock` each."""
    cluster = Cluster(directory / "site", count)
    for node in cluster.nodes:
        node.clock = WallClock(node.config_file.parent)
        node.clock.boot(0)
        node.tables, node.environment = tables, node.clock.environment
    stack.enter_context(cluster)
    if count == 2:
        wait_until(lambda: roles(cluster.nodes[0]) == {1: "data", 2: "standby"}, "a standby")
    cluster.create_topic("mqtt", 1, replicas=[node.node_id for node in cluster.nodes])
    cluster.wait_until_in_sync("mqtt")
    for node in cluster.nodes:
        node.kill()
    return cluster


def start_together(cluster):
    for node in cluster.nodes:
        node.spawn()
    for node in cluster.nodes:
        wait_until(node.is_ready, f"{node} to be ready")


@pytest.mark.parametrize("remedy", ["set", "restart and set", "centre", None])
def test_readings_from_before_the_clocks_of_a_cluster_agree(stack, tmp_path, remedy):
    uplink, target = Uplink(stack, tmp_path, remedy == "centre"), BridgeTarget(stack, tmp_path)
    cluster = stopped_cluster(stack, tmp_path, 3, uplink.mirror + target.table)
    for node in cluster.nodes:
        node.clock.boot(-(2 + node.node_id) * HOUR)
    start_together(cluster)
    for node in cluster.nodes:
        wait_for_health(node, time_agreed=False, clocks_skewed=[1, 2, 3])
    for node in cluster.nodes:
        uplink.publish(node, b"at %d" % node.node_id)
    if remedy == "restart and set":
        for node in cluster.nodes:
            node.stop()
        start_together(cluster)
    if remedy in ("set", "restart and set"):
        for node in cluster.nodes:
            node.clock.synchronize()
        for node in cluster.nodes:
            wait_for_health(node, time_agreed=True, clocks_skewed=[])
    uplink.link.mend()
    records = uplink.received(3)
    errors = [error[1:] for error in uplink.errors(records)]
    assert errors == [(0, -3) if remedy else (-3, None)] * 3
    assert [is_marked(record) for record in records] == [not remedy] * 3
    target.link.mend()
    for _ in records:
        assert target.next_reading(uplink) == ((0, False) if remedy else (-3, True))


@pytest.mark.parametrize("hours", [0, -3])
def test_a_primary_without_its_standby_sends_the_times_of_a_single_gateway(stack, tmp_path, hours):
    uplink, target = Uplink(stack, tmp_path), BridgeTarget(stack, tmp_path)
    primary = stopped_cluster(stack, tmp_path, 2, uplink.mirror + target.table).nodes[0]
    primary.clock.boot(hours * HOUR)
    primary.start()
    wait_for_health(primary, time_agreed=False, nodes_down=[2])
    uplink.publish(primary, b"alone")
    primary.clock.synchronize()
    # A member notices a step when it next compares the clocks, three times per second.
    time.sleep(1)
    uplink.mend(primary)
    target.link.mend()
    [record] = uplink.received(1)
    assert uplink.errors([record]) == [(b"alone", 0, hours or None)]
    assert not is_marked(record)
    assert target.next_reading(uplink) == (0, False)


@pytest.mark.parametrize("source", ["status", pytest.param("quorum", marks=pytest.mark.default)])
def test_without_a_time_server_the_clock_of_the_centre_counts(stack, tmp_path, source):
    keys = {"status.interval": "60s"} if source == "status" else {}
    uplink = Uplink(stack, tmp_path, source == "quorum", PROMPT_RETENTION, keys)
    gateway, clock = clocked_gateway(tmp_path, uplink, -10 * DAY, {"shards": 2})
    stack.enter_context(gateway)
    uplink.publish(gateway, b"reading")
    uplink.mend(gateway)
    assert uplink.errors(uplink.received(1)) == [(b"reading", 0, -240)]
    for command in ("status", "doctor"):
        text = " ".join(gateway.cli(command, check=False).stdout.split())
        assert "10 days behind the centre's" in text
        assert "timedatectl set-time" in text
    clock.set(0)
    assert not [one for one in findings(gateway, "clock") if "centre" in one]


@pytest.mark.parametrize("fault", ["create time", "denied"])
def test_a_mirror_asks_for_the_time_that_its_status_does_not_reveal(stack, tmp_path, fault):
    uplink = Uplink(stack, tmp_path, True, keys={"status.interval": "5m"})
    uplink.centre.cli("topic", "create", "sluice-fleet")
    if fault == "denied":
        uplink.centre.cli("acl", "create", "--user=plant", "--deny=write", "--topic=sluice-fleet")
    gateway, _ = clocked_gateway(tmp_path, uplink, -2 * YEAR, {"shards": 2})
    uplink.link.mend()
    stack.enter_context(gateway)
    uplink.publish(gateway, b"reading")
    assert uplink.errors(uplink.received(1)) == [(b"reading", 0, -2 * YEAR // HOUR)]
    assert "730 days behind" in findings(gateway, "clock")[0]


def test_an_unchecked_boot_is_marked_if_the_next_one_is_corrected_before_the_start(stack, tmp_path):
    uplink = Uplink(stack, tmp_path, True)
    gateway, clock = clocked_gateway(tmp_path, uplink, -HOUR)
    stack.enter_context(gateway)
    uplink.publish(gateway, b"unchecked")
    gateway.kill()
    clock.boot(0)
    gateway.start()
    uplink.publish(gateway, b"right")
    uplink.mend(gateway)
    records = uplink.received(2)
    assert uplink.errors(records) == [(b"unchecked", -1, None), (b"right", 0, None)]
    assert [is_marked(record) for record in records] == [True, False]


@pytest.mark.parametrize("hours", [3, -48])
def test_a_replaced_timestamp_is_the_true_time_and_spoils_no_other(stack, tmp_path, hours):
    uplink = Uplink(stack, tmp_path, True)
    gateway, clock = clocked_gateway(tmp_path, uplink, hours * HOUR)
    stack.enter_context(gateway)
    uplink.centre.cli("topic", "create", "mqtt", "-c", KAFKA_4_LIMIT)
    uplink.publish(gateway, b"before")
    uplink.written_at[b"own"] = time.time()
    produce_at(gateway, "mqtt", b"own", clock.now_ms() if hours > 0 else 5000)
    uplink.publish(gateway, b"after")
    uplink.mend(gateway)
    assert [error[1] for error in uplink.errors(uplink.received(3))] == [0, 0, 0]


def test_omitted_timestamps_are_reported_and_end_with_the_correction(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, 3 * HOUR)
    stack.enter_context(gateway)
    uplink.centre.cli("topic", "create", "mqtt", "-c", KAFKA_4_LIMIT)
    uplink.mend(gateway)
    uplink.publish(gateway, b"refused")
    assert uplink.received(1)[0].timestamp == -1
    assert "refuses the timestamps of topic mqtt" in " ".join(findings(gateway, "clock"))
    clock.set(0)
    uplink.publish(gateway, b"right")
    assert uplink.errors(uplink.received(2))[1] == (b"right", 0, None)
    assert "refuses" not in " ".join(findings(gateway, "clock"))


@pytest.mark.parametrize("is_synchronized", [pytest.param(False, marks=pytest.mark.default), True])
def test_only_a_batch_of_the_last_minute_counts_as_stamped_by_the_board(
    stack, tmp_path, is_synchronized
):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, -3 * HOUR)
    clock.set(-3 * HOUR, is_synchronized)
    stack.enter_context(gateway)
    gateway.cli("topic", "create", "mqtt")
    now_ms = clock.now_ms()
    # Recent, one old among recent ones, old, from before the start, and ahead.
    batches = [[0, -1], [0, -90_000, 0], [-90_000], [-50_000], [60_000]]
    with Connection(gateway.bootstrap) as kafka:
        for offsets_ms in batches:
            records = [Record(None, b"kafka", now_ms + offset_ms) for offset_ms in offsets_ms]
            kafka.produce("mqtt", 0, batch(records))
    clock.set(0, is_synchronized=True)
    uplink.mend(gateway)
    sent_ms = [now_ms + offset_ms for offsets_ms in batches for offset_ms in offsets_ms]
    received = uplink.received(len(sent_ms))
    shifts = [
        round((it.timestamp - ms) / 3_600_000) for it, ms in zip(received, sent_ms, strict=True)
    ]
    assert shifts == [0 if is_synchronized else 3] * 2 + [0] * 6


def test_what_the_centre_expires_on_arrival_can_be_replayed(stack, tmp_path):
    uplink = Uplink(stack, tmp_path, settings=PROMPT_RETENTION)
    gateway, clock = clocked_gateway(tmp_path, uplink, -10 * DAY)
    stack.enter_context(gateway)
    uplink.publish(gateway, b"a", b"b", b"c")
    uplink.mend(gateway)
    wait_until(lambda: advised_commands(gateway), "the warning")
    clock.set(0)
    uplink.centre.allow("plant", "describe_configs", "--topic", "*")
    follow_advice(gateway)
    assert [error[1:] for error in uplink.errors(uplink.received(3))] == [(0, -240)] * 3
    assert not losses(gateway)


def test_an_old_backlog_is_a_loss_and_ordinary_retention_is_none(stack, tmp_path):
    uplink = Uplink(stack, tmp_path, True, PROMPT_RETENTION)
    gateway, clock = clocked_gateway(tmp_path, uplink)
    stack.enter_context(gateway)
    uplink.centre.cli("topic", "create", "brief", "-c", "retention.ms=1000")
    uplink.centre.cli("topic", "create", "old")
    for topic in ("brief", "old"):
        gateway.cli("topic", "create", topic, "-c", "retention.ms=-1")
    uplink.mend(gateway)
    for end in (1, 2):
        produce_at(gateway, "brief", b"fresh", clock.now_ms())

        def is_deleted(end=end):
            with Connection(uplink.centre.bootstrap) as kafka:
                return kafka.offset("brief", 0, EARLIEST) == end

        wait_until(is_deleted, "retention at the centre")
    produce_at(gateway, "old", b"old", clock.now_ms() - 10 * DAY * 1000)
    commands = wait_until(lambda: advised_commands(gateway), "the warning")
    assert commands == ["mirror replay hq --topic old --from lost"]


@pytest.mark.default
def test_a_restart_does_not_hide_that_the_centre_has_deleted_an_old_backlog(stack, tmp_path):
    uplink = Uplink(stack, tmp_path, True)
    gateway, clock = clocked_gateway(tmp_path, uplink)
    stack.enter_context(gateway)
    uplink.centre.cli("topic", "create", "old")
    gateway.cli("topic", "create", "old", "-c", "retention.ms=-1")
    produce_at(gateway, "old", b"old", clock.now_ms() - 10 * DAY * 1000)
    uplink.mend(gateway)
    uplink.received(1, "old")
    gateway.stop()
    uplink.centre.cli("topic", "trim", "old", "--offset", "1")
    gateway.start()
    commands = wait_until(lambda: advised_commands(gateway), "the warning")
    assert commands == ["mirror replay hq --topic old --from lost"]


@pytest.mark.parametrize("hours", [-3, 3])
def test_the_export_the_page_and_a_replay_use_the_true_time(stack, tmp_path, hours):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, hours * HOUR)
    stack.enter_context(gateway)
    uplink.publish(gateway, b"early")
    time.sleep(2)
    start = iso(time.time())
    uplink.publish(gateway, b"wanted")
    clock.set(0)
    uplink.publish(gateway, b"late")
    uplink.mend(gateway)
    times = [iso(one.timestamp // 1000)[11:19] for one in uplink.received(3)[1:]]

    export = gateway.cli("consume", "mqtt", "--output", "csv", "-o", f"@{start}")
    rows = list(csv.DictReader(export.stdout.splitlines()))
    assert [row["value"] for row in rows] == ["wanted", "late"]
    assert [row["time_utc"][11:19] for row in rows] == times
    assert "clock was wrong" in export.stderr

    text = page.get(gateway, "/ui/records", topic="mqtt", time=start).text
    assert "early" not in text
    assert all(one in text for one in [*times, "wanted", "clock was wrong"])

    gateway.cli("mirror", "replay", "hq", "--topic", "mqtt", "--from", start, "--wait")
    assert uplink.errors(uplink.received(5))[3:] == [(b"wanted", 0, hours), (b"late", 0, None)]


@pytest.mark.parametrize("hours", [-3, 3])
def test_relative_times_of_the_export_and_the_page_count_from_the_true_time(stack, tmp_path, hours):
    uplink = Uplink(stack, tmp_path, shows_clock=True)
    gateway, clock = clocked_gateway(tmp_path, uplink, hours * HOUR)
    stack.enter_context(gateway)
    uplink.mend(gateway)
    uplink.publish(gateway, b"21.5")
    assert uplink.errors(uplink.received(1)) == [(b"21.5", 0, hours)]

    def exported(times):
        """The command runs on the gateway, so it has the wrong clock too."""
        variables = gateway.client_variables() | clock.environment
        done = run_sluice("consume", "mqtt", "--output=csv", "-o", times, variables=variables)
        return [row["value"] for row in csv.DictReader(done.stdout.splitlines())]

    assert (exported("@-10m:@now"), exported("@-4h:@-10m")) == (["21.5"], [])
    plot = page.get(gateway, "/ui/records", topic="mqtt", field=".", range="hour").text
    assert "in 1 record" in plot
