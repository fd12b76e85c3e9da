"""Holds and lag follow from stored positions, whatever the settings say and whichever tasks run."""

import json
import os
import re
import time

import pytest

from support import Broker, wait_until
from support.forwarding import numbered
from support.full_disk import fill
from support.kafka import Connection, Record, batch
from support.losses import wait_for_entries
from support.old_releases import RELEASE_0_2_0, old_binary
from support.producers import publish
from support.readers import (
    FAST_RETENTION,
    FORGET,
    TOPIC,
    TRANSFORM,
    all_tables,
    count,
    mirror_table,
    readers,
    run_retention,
    wait_for_readers,
)
from support.transforms import deploy_builtin, listed


def restart(gateway, tables):
    gateway.stop()
    gateway.tables = tables
    gateway.start()


def wait_for_lane(gateway):
    """Returns once the mirror's first writes are durable: a pause follows them in the same log."""
    wait_until(
        lambda: any(one["lanes"] for one in gateway.admin_json("/mirrors")["mirrors"]), "a lane"
    )
    gateway.cli("mirror", "resume", "hq")


def produce_bulk(gateway, batches):
    with Connection(gateway.bootstrap) as kafka:
        for _ in range(batches):
            kafka.produce(TOPIC, 0, batch([Record(None, os.urandom(1 << 18), -1)]))


@pytest.mark.default
def test_a_mistyped_topic_keeps_its_backlog_and_its_age(tmp_path):
    centre = Broker(tmp_path / "centre")
    table = mirror_table(centre.bootstrap)
    with Broker(tmp_path, FAST_RETENTION, table) as gateway:
        gateway.cli("topic", "create", TOPIC)
        with Connection(gateway.bootstrap) as kafka:
            kafka.produce(TOPIC, 0, batch([Record(None, b"1", int(time.time() - 900) * 1000)]))
        wait_for_lane(gateway)
        assert "still reads topic mqtt" in gateway.cli(*FORGET["mirror"], check=False).stderr
        gateway.settings["shards"] = 2
        restart(gateway, mirror_table(centre.bootstrap, topic="mqt"))
        run_retention(gateway)
        assert count(gateway) == 1
        assert "sluice mirror forget hq" in gateway.status_text()
        age = "sluice_mirror_oldest_unmirrored_age_seconds"
        wait_until(lambda: gateway.metrics().total(age) >= 900, "the record's age")
        with centre:
            restart(gateway, table)
            wait_until(lambda: count(gateway) == 0, "the end of the hold")
            assert count(centre) == 1
            assert readers(gateway, "orphaned_topics") == {"mirror": []}


@pytest.mark.parametrize("last", FORGET)
@pytest.mark.parametrize("is_upgrade", [False, True])
def test_each_removed_reader_holds_until_it_is_forgotten(tmp_path, last, is_upgrade):
    gateway = Broker(tmp_path, FAST_RETENTION, all_tables())
    gateway.program = old_binary(RELEASE_0_2_0) if is_upgrade else None
    with gateway:
        gateway.cli("topic", "create", TOPIC, "out")
        wait_until(
            lambda: any(
                one["offset"] == 0
                for one in gateway.admin_json("/transforms")["transforms"][0]["partitions"]
            ),
            "a lane",
        )
        gateway.cli("transform", "pause", "copy")
        publish(gateway.mqtt_port, numbered(0, 5))
        wait_until(lambda: count(gateway, "__mqtt_sessions"), "the bridge's cursor")
        wait_for_lane(gateway)
        gateway.program = None
        gateway.settings |= {"shards": 2, "mqtt.listen": "off"}
        restart(gateway, "")
        wait_for_readers(gateway, "orphaned_records", mirror=5, bridge=5, transform=5)
        for kind in FORGET.keys() - {last}:
            gateway.cli(*FORGET[kind])
        gateway.kill()
        gateway.start()
        run_retention(gateway)
        assert (count(gateway), readers(gateway, "orphaned_records")) == (5, {last: 5})
        refused = gateway.cli(*FORGET[last], "--topic=out", check=False)
        assert "no stored position in topic out" in refused.stderr
        advice = gateway.status_text().split(f"`sluice {FORGET[last][0]} forget ")[1]
        gateway.cli(*FORGET[last][:2], *advice.split("`")[0].split())
        wait_until(lambda: count(gateway) == 0, "retention")
        losses = json.loads(gateway.cli("losses", "--output=json").stdout)["losses"]
        found = {(one["reader_kind"], one["cause"], one["records"]) for one in losses}
        assert found == {(kind, "forgotten", 5) for kind in FORGET}


def test_a_paused_transform_has_lag_and_holds_until_it_is_deleted(tmp_path):
    with Broker(tmp_path, FAST_RETENTION) as gateway:
        gateway.cli("topic", "create", TOPIC, "out")
        gateway.cli("produce", TOPIC, stdin="{}\n")
        deploy_builtin(
            gateway, "copy", "redact", f"-i {TOPIC} -o out --var FIELDS=a --from-offset end"
        )
        gateway.cli("transform", "pause", "copy")
        gateway.cli("produce", TOPIC, stdin="{}\n{}\n")
        restart(gateway, "")
        run_retention(gateway)
        assert count(gateway) >= listed(gateway)["copy"]["lag_records"] == 2
        gateway.cli("transform", "delete", "copy")
        wait_until(lambda: count(gateway) == 0, "retention")
        assert readers(gateway, "name") == {}
        wait_for_entries(gateway, (TOPIC, 1, 2, "transform", "copy", "forgotten", "lost"))


def test_forgetting_a_mirror_of_many_topics_stores_the_loss_list_once(tmp_path):
    topics = [f"line-{number}" for number in range(60)]
    commits = "sluice_storage_journal_commits_total"
    with Broker(tmp_path, tables=mirror_table(topic="line-*")) as gateway:
        gateway.cli("topic", "create", *topics)
        with Connection(gateway.bootstrap) as kafka:
            for topic in topics:
                kafka.produce(topic, 0, batch([Record(None, b"1", -1)]))
        wait_for_readers(gateway, "lag_records", mirror=len(topics))
        wait_for_lane(gateway)
        restart(gateway, "")
        wait_for_readers(gateway, "orphaned_records", mirror=len(topics))
        before = gateway.metrics().total(commits)
        gateway.cli(*FORGET["mirror"])
        # The position in each topic takes one commit.
        assert gateway.metrics().total(commits) - before < len(topics) * 1.5
        losses = json.loads(gateway.cli("losses", "--output=json").stdout)["losses"]
        assert sorted(loss["topic"] for loss in losses) == sorted(topics)
        assert readers(gateway, "name") == {}


def test_a_forgotten_mirror_that_returns_sends_nothing_twice(tmp_path):
    with Broker(tmp_path / "centre") as centre, Broker(tmp_path) as gateway:
        gateway.cli("topic", "create", TOPIC)
        for sent in (1, 2):
            gateway.cli("produce", TOPIC, stdin="1\n")
            restart(gateway, mirror_table(centre.bootstrap))
            wait_for_lane(gateway)
            wait_for_readers(gateway, "lag_records", mirror=0)
            assert count(centre) == sent
            restart(gateway, "")
            wait_for_readers(gateway, "orphaned_topics", mirror=[TOPIC])
            gateway.cli(*FORGET["mirror"])


def test_partitions_without_a_lane_have_lag_and_a_position(tmp_path):
    """The mirrors come after the partitions, and both leave the larger topic out."""
    tables = mirror_table(topic="*") + mirror_table("127.0.0.1:2", "second", topic="*")
    with Broker(tmp_path, FAST_RETENTION) as gateway:
        gateway.cli("topic", "create", "many", "--partitions=6000")
        gateway.cli("topic", "create", TOPIC, "--partitions=6001")
        restart(gateway, tables)
        assert "does not forward" in gateway.status_text()
        gateway.cli("produce", TOPIC, "--partition", 0, stdin="1\n")
        wait_until(lambda: gateway.metrics().total("sluice_mirror_lag_records") == 2, "the lag")
        restart(gateway, "")
        run_retention(gateway)
        assert count(gateway) == 1


def test_the_old_name_of_a_rejecting_mirror_does_not_fill_the_byte_budget(tmp_path):
    settings = {"storage.bytes.max": "64M", "log.segment.bytes": 1 << 20}
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path, settings, mirror_table()) as gateway,
    ):
        gateway.cli("topic", "create", TOPIC)
        wait_for_lane(gateway)
        restart(gateway, mirror_table(centre.bootstrap, "new") + 'when.full = "reject"\n')
        for _ in range(10):
            produce_bulk(gateway, 32)
            wait_until(
                lambda: gateway.metrics().total("sluice_mirror_lag_records") == 0, "the mirror"
            )
        losses = gateway.admin_json("/losses")["losses"]
        assert {(one["reader"], one["cause"]) for one in losses} == {("hq", "disk_full")}


def test_a_mirror_is_forgotten_on_a_full_disk(loop_disk, tmp_path):
    disk = loop_disk(megabytes=256)
    settings = FAST_RETENTION | {"data.dir": str(disk.mount / "data"), "log.segment.bytes": 1 << 20}
    with Broker(tmp_path / "gateway", settings, mirror_table()) as gateway:
        gateway.cli("topic", "create", TOPIC)
        produce_bulk(gateway, 20)
        wait_for_lane(gateway)
        restart(gateway, "")
        fill(disk.mount / "ballast", leave_bytes=0)
        wait_for_readers(gateway, "orphaned_records", mirror=20)
        gateway.cli(*FORGET["mirror"])
        wait_for_readers(gateway, "name")


def test_an_orphan_does_not_fill_a_disk_without_a_limit(loop_disk, tmp_path):
    disk = loop_disk(megabytes=256)
    settings = FAST_RETENTION | {"data.dir": str(disk.mount / "data"), "log.segment.bytes": 1 << 20}
    with Broker(tmp_path / "gateway", settings, mirror_table()) as gateway:
        gateway.cli("topic", "create", TOPIC, "-c", "retention.ms=1")
        produce_bulk(gateway, 20)
        wait_for_lane(gateway)
        restart(gateway, "")
        fill(disk.mount / "ballast", leave_bytes=72 << 20)
        produce_bulk(gateway, 160)
        assert 20 <= readers(gateway, "orphaned_records")["mirror"] < 180
        losses = gateway.admin_json("/losses")["losses"]
        assert {(one["reader"], one["cause"]) for one in losses} == {("hq", "retention")}


def test_a_transform_is_forgotten_on_a_full_disk(loop_disk, tmp_path):
    disk = loop_disk(megabytes=256)
    with Broker(tmp_path / "gateway", {"data.dir": str(disk.mount / "data")}, TRANSFORM) as gateway:
        gateway.cli("topic", "create", TOPIC, "out")
        wait_until(lambda: has_records(gateway, "__sluice_transforms"), "a checkpoint")
        restart(gateway, "")
        fill(disk.mount / "ballast", leave_bytes=0)
        with Connection(gateway.bootstrap, 5) as kafka, pytest.raises((OSError, AssertionError)):
            for _ in range(10_000):
                kafka.produce(TOPIC, 0, batch([Record(None, os.urandom(30_000), -1)]))
        gateway.cli(*FORGET["transform"])
        wait_for_readers(gateway, "name")


def has_records(gateway, topic):
    return gateway.cli("consume", topic, "--offset", "start:end", check=False).stdout


def test_orphans_hold_a_partition_that_is_added_later(tmp_path):
    with Broker(tmp_path, FAST_RETENTION, all_tables()) as gateway:
        gateway.cli("topic", "create", TOPIC, "out")
        publish(gateway.mqtt_port, [("plant/a", b"{}")])
        for topic in ("out", "__mqtt_sessions"):
            wait_until(lambda topic=topic: has_records(gateway, topic), topic)
        wait_for_lane(gateway)
        restart(gateway, "")
        gateway.cli("topic", "alter", TOPIC, "--partitions=2")
        gateway.cli("produce", TOPIC, "-f", "json", stdin='{"partition":1,"value":"{}"}\n' * 2)
        for kind in FORGET:
            wait_until(lambda k=kind: readers(gateway, "orphaned_records").get(k, 0) >= 2, kind)


def test_compaction_keeps_a_tombstone_until_it_is_mirrored(tmp_path):
    configs = "cleanup.policy=compact delete.retention.ms=1 segment.ms=1000"
    flags = [f"-c{one}" for one in (*configs.split(), "min.cleanable.dirty.ratio=0")]
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path, FAST_RETENTION, mirror_table(centre.bootstrap)) as gateway,
        Connection(gateway.bootstrap) as kafka,
    ):

        def write(key, value):
            for topic in (TOPIC, "control"):
                kafka.produce(topic, 0, batch([Record(key, value, int(time.time() * 1000))]))

        def is_dropped(topic):
            write(b"other", b"1")
            time.sleep(1)
            return all(one.key != b"badge" for one in kafka.read(topic))

        gateway.cli("topic", "create", TOPIC, "control", *flags)
        wait_for_lane(gateway)
        gateway.cli("mirror", "pause", "hq")
        write(b"badge", None)
        wait_until(lambda: is_dropped("control"), "two rounds of compaction")
        assert not is_dropped(TOPIC)
        gateway.cli("mirror", "resume", "hq")
        wait_until(lambda: is_dropped(TOPIC), "the end of the hold")
        with Connection(centre.bootstrap) as remote:
            assert remote.read(TOPIC)[0][:2] == (b"badge", None)


def test_the_backlog_of_a_forgotten_mirror_that_returns_is_waiting_again(tmp_path):
    with Broker(tmp_path, tables=mirror_table()) as gateway:
        gateway.cli("topic", "create", TOPIC)
        gateway.cli("produce", TOPIC, stdin="1\n" * 5)
        wait_for_lane(gateway)
        restart(gateway, "")
        wait_for_readers(gateway, "orphaned_records", mirror=5)
        gateway.cli(*FORGET["mirror"])
        gateway.cli("topic", "trim", TOPIC, "--offset", 2)
        restart(gateway, mirror_table())
        wait_for_entries(gateway, (TOPIC, 0, 1, "mirror", "hq", "forgotten", "lost"))


@pytest.mark.default
def test_a_mistyped_input_and_dead_letters_warn_until_the_advice_is_followed(tmp_path):
    def follow_advice():
        pattern = r"`sluice (topic [^`]*)`"
        [command] = wait_until(lambda: re.findall(pattern, gateway.status_text()), "the advice")
        gateway.cli(*command.split())
        assert not re.findall(pattern, gateway.status_text())

    with Broker(tmp_path, tables=TRANSFORM) as gateway:
        gateway.cli("topic", "create", "out")
        assert "closest name" not in gateway.status_text()
        gateway.cli("topic", "create", "alarms", "mqt")
        assert "the closest name is mqt" in gateway.status_text()
        gateway.cli("topic", "create", TOPIC)
        assert "the closest name is mqt" in gateway.status_text()
        gateway.cli("produce", TOPIC, stdin="{no JSON\n")
        wait_until(lambda: has_records(gateway, "copy.dead-letter"), "the dead letter")
        restart(gateway, TRANSFORM)
        assert "closest name" not in gateway.status_text()
        follow_advice()
