"""The positions of readers across rolling changes, failovers, new replicas and older releases."""

import contextlib
import time

from support import wait_until
from support.forwarding import numbered
from support.kafka import Record, batch
from support.producers import publish
from support.readers import (
    FAST_RETENTION,
    FORGET,
    TOPIC,
    TRANSFORM,
    all_tables,
    count,
    mirror_table,
    run_retention,
    wait_for_readers,
)


def make_site(make_cluster, tables):
    site = make_cluster(3, FAST_RETENTION, start=False)
    for node in site.nodes:
        node.tables = tables
    return site


def restart(site, node, tables):
    node.stop()
    node.tables, node.program = tables, None
    site.start(node)
    site.wait_until_in_sync(TOPIC)


def forget_after_failover(node, command):
    """The command refuses until the new leaders of all topics have loaded their positions."""

    def is_forgotten():
        result = node.cli(*command, check=False)
        assert result.returncode == 0 or "are not loaded; try again" in result.stderr, result.stderr
        return result.returncode == 0

    wait_until(is_forgotten, "the positions of all topics")


def test_readers_that_are_removed_node_by_node_hold_across_a_failover(make_cluster):
    site = make_site(make_cluster, all_tables())
    site.start()
    first = site.nodes[0]
    site.create_topic(TOPIC, 1)
    wait_until(
        lambda: (
            first.cli(
                "consume", "__sluice_transforms", "-n", 1, "--offset", "start", check=False
            ).stdout
        ),
        "a checkpoint",
    )
    first.cli("transform", "pause", "copy")
    publish(first.mqtt_port, numbered(0, 5))
    wait_until(lambda: count(first, "__mqtt_sessions"), "the bridge's cursor")
    for node in site.nodes:
        wait_until(
            lambda: "still reads" in first.cli(*FORGET["mirror"], check=False).stderr, "the refusal"
        )
        restart(site, node, "")
        run_retention(node)
        assert count(node) == 5
    dead = site.leader(TOPIC)
    dead.kill()
    [other] = site.others(dead, site.leader(TOPIC))
    wait_for_readers(other, "orphaned_records", mirror=5, bridge=5, transform=5)
    wait_until(lambda: "sluice mqtt forget cloud" in other.status_text(), "the warning")
    for command in FORGET.values():
        assert count(other) == 5
        forget_after_failover(other, command)
    wait_until(lambda: count(other) == 0, "retention")
    site.start(dead)
    wait_for_readers(dead, "name")


def test_replicas_that_never_had_the_mirror_hold_for_it(make_cluster):
    site = make_site(make_cluster, "")
    first = site.nodes[0]
    seeds, first.seeds, first.tables = first.seeds, [], mirror_table()
    first.start()
    first.cli("topic", "create", TOPIC, "--partitions=1")
    first.cli("produce", TOPIC, stdin="1\n")
    wait_until(lambda: first.metrics().total("sluice_mirror_lag_records"), "the mirror")
    first.stop()
    first.seeds, first.tables = seeds, ""
    site.start()
    for topic in (TOPIC, "__sluice_mirror"):
        site.wait_for_partitions(topic, lambda one: len(one.in_sync) == 3, "three replicas")
    run_retention(first)
    first.kill()
    wait_for_readers(site.leader(TOPIC), "orphaned_records", mirror=1)
    assert count(site.leader(TOPIC)) == 1


def test_a_new_topic_is_held_by_a_leader_whose_topics_are_mistyped(make_cluster):
    site = make_site(make_cluster, mirror_table() + f'unredacted = ["{TOPIC}"]\n' + TRANSFORM)
    first = site.nodes[0]
    first.tables = mirror_table(topic="mqt")
    site.start()
    site.create_topic(TOPIC, replicas=[1])
    first.cli("produce", TOPIC, stdin="1\n")
    wait_for_readers(first, "orphaned_records", mirror=1, transform=1)
    run_retention(first)
    assert count(first) == 1


def test_followers_keep_a_tombstone_until_a_transform_has_it(make_cluster):
    def write(key, value):
        for topic in (TOPIC, "control"):
            site.produce(topic, 0, batch([Record(key, value, int(time.time() * 1000))]))

    def copies(topic):
        write(b"other", b"{}")
        time.sleep(1)
        found = 0
        for node in site.nodes:
            for file in node.data_dir.glob(f"logs/{topic}-0*/*.log"):
                with contextlib.suppress(FileNotFoundError):
                    found += b"badge" in file.read_bytes()
        return found

    site = make_site(make_cluster, TRANSFORM)
    site.start()
    configs = {"cleanup.policy": "compact", "delete.retention.ms": 1, "segment.ms": 1000}
    for topic in (TOPIC, "control", "out"):
        site.create_topic(topic, configs=configs | {"min.cleanable.dirty.ratio": 0})
    site.cli("transform", "pause", "copy")
    write(b"badge", None)
    wait_until(lambda: copies("control"), "a segment")
    wait_until(lambda: not copies("control"), "two rounds of compaction")
    assert copies(TOPIC) == 3
    site.cli("transform", "resume", "copy")
    wait_until(lambda: not copies(TOPIC), "the end of the hold")
