"""A mirror and a downlink on three nodes, judged by a consumer at the centre."""

import contextlib
import json
import time

import pytest

from support import wait_until
from support.cluster_mirror import (
    PARTITIONS,
    assert_once_and_in_order,
    cursors,
    fill,
    make_site,
    mirror_table,
    single_centre,
    status,
    wait_until_mirrored,
)
from support.history_workload import HistoryWorkload
from support.kafka import Record, batch
from support.site_settings import apply
from support.two_gateways import roles
from support.verification import advised_commands, follow_advice, verify


@pytest.mark.default
def test_the_centre_has_every_record_once_when_each_node_is_killed(make_cluster, tmp_path):
    centre = single_centre(make_cluster)
    site = make_site(make_cluster, centre)
    with HistoryWorkload(site, "events", rate=100, sizes=(40, 900)) as workload:
        for node in site.nodes:
            workload.wait_for_progress()
            node.kill()
            workload.wait_for_progress()
            wait_until_mirrored(site)
            site.heal()
        workload.judge(tmp_path)
    assert_once_and_in_order(site, centre)


@pytest.mark.parametrize("how", ["apply", "restart"])
def test_a_start_at_the_latest_records_outlasts_a_failover(make_cluster, how):
    centre = single_centre(make_cluster)
    site = make_cluster()
    site.create_topic("events", PARTITIONS)
    fill(site, "events", 5, size=10)
    tables = mirror_table(centre, start="latest")
    if how == "apply":
        apply(site.nodes[0], tables)
        centre.nodes[0].kill()
    else:
        centre.nodes[0].kill()
        for node in site.nodes:
            node.kill()
            node.tables = tables
        site.start()
    fill(site, "events", 2, size=20)
    site.leader("events", 0).kill()
    fill(site, "events", 1, size=20)
    centre.start()
    wait_until_mirrored(site)
    for partition in range(PARTITIONS):
        assert [len(record.value) for record in centre.read("events", partition)] == [20] * 3


def test_a_loss_at_the_centre_is_still_known_after_a_failover(make_cluster):
    centre = single_centre(make_cluster)
    site = make_site(make_cluster, centre)
    fill(site, "events", 10)
    wait_until_mirrored(site)
    assert verify(site.nodes[1]) == {"present": 30}
    centre.cli("topic", "delete", "events")
    fill(site, "events", 1)
    wait_until_mirrored(site)
    site.leader("events", 0).kill()
    wait_until_mirrored(site)
    lost = [lane["centre_lost"] for lane in status(site)["lanes"]]
    assert [(one["first_offset"], one["end_offset"]) for one in lost] == [(0, 10)] * PARTITIONS
    wait_until(lambda: all(map(advised_commands, site.live())), "the warning on every node")
    assert verify(site.live()[0]) == {"present": 3, "missing": 30}
    follow_advice(site.live()[1])
    assert verify(site.live()[0]) == {"present": 33}


def test_a_pause_and_unmirrored_records_outlast_their_node(make_cluster):
    centre = single_centre(make_cluster)
    site = make_site(make_cluster, centre, **{"keep.after.mirrored.ms": 0})
    site.cli("topic", "alter", "events", "--set", "retention.ms=1")
    wait_until(lambda: len(cursors(site)) == PARTITIONS, "the lanes")
    assert site.nodes[0].admin("POST", "/mirrors/hq/pause")[0] == 200
    fill(site, "events", 20)
    site.nodes[0].kill()
    wait_until(lambda: status(site)["lag_records"] == 20 * PARTITIONS, "the new leaders")
    assert status(site)["link"] == "paused"
    shown = json.loads(site.nodes[1].cli("mirror", "status", "--output", "json").stdout)
    assert shown["nodes_missing"] == [1]
    leaders = {index: site.leader("events", index).node_id for index in range(PARTITIONS)}
    assert {one["partition"]: one["node"] for one in shown["partitions"]} == leaders
    assert centre.partitions("events") == []
    assert site.nodes[2].admin("POST", "/mirrors/hq/resume")[0] == 200
    wait_until_mirrored(site)
    assert sum(centre.end_offset("events", one) for one in range(PARTITIONS)) == 20 * PARTITIONS


def test_the_monthly_cap_holds_for_the_sum_of_all_nodes(make_cluster):
    centre, cap = single_centre(make_cluster), 2 << 20
    site = make_site(make_cluster, centre, compression="none", **{"month.bytes.max": cap})
    fill(site, "events", 200, size=8_000)

    def is_spent():
        found = status(site)
        return found["link"] == "waiting" and found["month_bytes"] > 0.9 * cap

    wait_until(is_spent, "the cap to be reached")
    time.sleep(3)
    assert status(site)["month_bytes"] <= cap
    assert status(site)["lag_records"] > 0
    # The bytes of a node that is down still count.
    site.leader("events").kill()
    wait_until(lambda: len(cursors(site)) == PARTITIONS and is_spent(), "the cap without one node")
    assert status(site)["month_bytes"] <= cap


def test_the_downlink_brings_every_command_once_when_each_node_is_killed(make_cluster, tmp_path):
    centre = single_centre(make_cluster)
    centre.create_topic("commands", PARTITIONS)
    keys = {"downlink.topics": ["commands"], "downlink.fetch.max.wait.ms": 500}
    site = make_site(make_cluster, centre, **keys)
    wait_until(lambda: site.partitions("commands"), "the local topic")
    with HistoryWorkload(centre, "commands", rate=100, sizes=(40, 900)) as workload:
        for node in site.nodes:
            workload.wait_for_progress(30)
            node.kill()
            site.wait_until_in_sync("commands")
            workload.wait_for_progress(30)
            site.heal()
        workload.judge(tmp_path)
    for partition in range(PARTITIONS):
        sent = [one.value for one in centre.read("commands", partition)]
        count = len(sent)
        wait_until(lambda at=partition, end=count: site.end_offset("commands", at) >= end, "all")
        assert [one.value for one in site.read("commands", partition)] == sent


def test_a_gateway_with_a_mirror_half_way_grows_into_a_cluster(make_cluster):
    centre = single_centre(make_cluster)
    site = make_cluster(start=False)
    first, seeds = site.nodes[0], site.nodes[0].seeds
    for node in site.nodes:
        node.tables = mirror_table(centre)
    first.seeds = []
    site.start(first)
    site.create_topic("events", PARTITIONS)
    fill(site, "events", 20)
    wait_until_mirrored(site)
    centre.nodes[0].pause()
    fill(site, "events", 20)
    first.kill()
    centre.nodes[0].resume()
    first.seeds = seeds
    site.start()
    for topic in ("events", "__sluice_mirror"):
        site.wait_for_partitions(topic, lambda one: len(one.in_sync) == 3, "three replicas")
    first.kill()
    fill(site, "events", 20)
    assert_once_and_in_order(site, centre)


def test_a_replica_does_not_compact_unmirrored_records_that_it_has_copied(make_cluster):
    centre = single_centre(make_cluster)
    site = make_cluster(start=False)
    first, seeds = site.nodes[0], site.nodes[0].seeds
    for node in site.nodes:
        node.tables = mirror_table(centre)
    first.seeds = []
    site.start(first)
    wait_until(lambda: first.admin("POST", "/mirrors/hq/pause")[0] == 200, "the pause")
    # The second topic is not mirrored, and shows when compaction has run.
    topics = ("events", "local")
    configs = {"cleanup.policy": "compact,delete", "segment.bytes": 65536}
    for topic in topics:
        site.create_topic(topic, 1, configs=configs | {"min.compaction.lag.ms": 3_600_000})
        for _ in range(20):
            site.produce(topic, 0, batch([Record(b"key", bytes(30_000), time.time_ns() // 10**6)]))
        # New replicas get a trimmed log as a copy.
        site.cli("topic", "trim", topic, "--offset", 1)
    first.stop()
    first.seeds = seeds
    site.start()
    for topic in (*topics, "__sluice_mirror"):
        site.wait_for_partitions(topic, lambda one: len(one.in_sync) == 3, "three replicas")
    for topic in topics:
        site.cli("topic", "alter", topic, "--set", "min.compaction.lag.ms=0")
    first.kill()

    def is_compacted():
        with contextlib.suppress(FileNotFoundError):
            return all(len(node.stored_batches("local", 0)) < 10 for node in site.live())

    wait_until(is_compacted, "the compaction of the other topic")
    assert site.live()[0].admin("POST", "/mirrors/hq/resume")[0] == 200
    wait_until(lambda: cursors(site) == {0: 20}, "the mirror")
    assert len(centre.read("events")) == 19


def test_a_node_with_other_mirror_settings_is_reported(make_cluster):
    centre = single_centre(make_cluster)
    site = make_site(make_cluster, centre)

    def problems():
        return site.nodes[0].admin_json("/cluster")["health"]["problems"]

    wait_until(lambda: problems() == [], "a healthy cluster")
    odd = site.nodes[2]
    odd.stop()
    odd.tables = mirror_table(centre, topics=["other"])
    site.start(odd)
    wait_until(lambda: any("mirror" in one and "node 3" in one for one in problems()), "the report")


@pytest.mark.parametrize(("size", "command"), [(2, "promote"), (3, "recover")])
def test_a_survivor_that_lagged_forwards_what_it_takes_afterwards(make_cluster, size, command):
    centre = single_centre(make_cluster)
    site = make_cluster(size, start=False)
    for node in site.nodes:
        node.tables = mirror_table(centre)
    site.start()
    survivor = site.nodes[-1]
    role = "standby" if command == "promote" else "data"
    wait_until(lambda: roles(survivor).get(survivor.node_id) == role, f"the role {role}")
    site.create_topic("events")
    centre.create_topic("events")
    expected = []

    def forward(stem, count):
        # One by one, so that the batches of both leaders would have the same sequence numbers.
        for number in range(count):
            expected.append(b"%s-%d" % (stem, number))
            site.produce("events", 0, batch([Record(None, expected[-1], -1)]))
            wait_until(lambda: centre.end_offset("events") == len(expected), f"{expected[-1]}")

    forward(b"on all", 3)
    site.wait_until_in_sync("events")
    survivor.kill()
    forward(b"on the others", 3)
    for node in site.others(survivor):
        node.kill()
    survivor.spawn()
    wait_until(
        lambda: not survivor.cli("cluster", command, "--force", check=False).returncode, command
    )
    wait_until(survivor.is_ready, "the survivor")
    forward(b"on the survivor", 5)
    assert [record.value for record in centre.read("events")] == expected
