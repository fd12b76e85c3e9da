"""Snapshots, clones and rehearsals, `sluice tier flush`, the saved state and late uploads."""

import json
import shutil
import time

import pytest

from support import Broker, page, tiered, wait_until
from support.cluster import Cluster
from support.kafka import LATEST
from support.takeover import HOURLY, fenced, follow_advice, site_of, snapshot, upload
from support.tier_steps import (
    committed,
    mirror_table,
    refuse_records,
    report,
    tier,
    wait_until_saved,
)


def read(broker, topic="t"):
    return [value for _, value in tiered.consume(broker.bootstrap, topic)]


def assert_claim_is_refused(broker):
    refused = broker.cli("tier", "claim", check=False)
    assert (refused.returncode, "that this broker lacks" in refused.stderr) == (1, True)


@pytest.fixture
def original(broker):
    tiered.create(broker, "t")
    upload(broker, range(400))
    return broker


@pytest.mark.parametrize("count", [pytest.param(100, marks=pytest.mark.default), 400, 800])
def test_an_older_snapshot_keeps_both_histories(tmp_path, original, bucket, count):
    copy = snapshot(original, tmp_path / "copy", bucket.settings | {"shards": 2})
    upload(original, range(400, 800))
    original.cli("tier", "flush")
    original.kill()
    before = site_of(bucket)
    with copy:
        tiered.fill(copy, "t", range(count), salt="new")
        assert_claim_is_refused(copy)
        follow_advice(copy)
        copy.cli("tier", "flush")
        assert report(copy, "check", "--download")["problems"] == []
    assert site_of(bucket) == before
    spare = Broker(tmp_path / "spare", bucket.settings)
    assert report(spare, "restore", "--dry-run")["similar_sites"] == ["site.2"]
    for key in before:
        del bucket.objects[key]
    tier(spare, "restore", "--site", "site.2", "--read-only")
    with spare:
        assert read(spare) == tiered.values(range(400)) + tiered.values(range(count), "new")


@pytest.mark.parametrize("command", ["delete t", "trim t --offset 1000"])
def test_a_snapshot_that_has_deleted_records_offline_is_still_fenced(
    tmp_path, original, bucket, command
):
    copy = snapshot(original, tmp_path / "copy", bucket.settings)
    upload(original, range(400, 800))
    original.stop()
    before = site_of(bucket)
    bucket.fail_all("down")
    with copy:
        wait_until(lambda: "failed to" in copy.log(), "the failed claim")
        tiered.fill(copy, "t", range(800), salt="new")
        copy.cli("topic", *command.split())
        copy.stop()
        bucket.fail_all(None)
        copy.start()
        assert_claim_is_refused(copy)
        follow_advice(copy)
        copy.cli("tier", "flush")
    assert site_of(bucket) == before


def test_a_snapshot_that_lacks_a_topic_does_not_fence_the_original(tmp_path, broker, bucket):
    wait_until_saved(broker)
    copy = snapshot(broker, tmp_path / "copy", bucket.settings)
    tiered.create(broker, "t")
    upload(broker, range(400))
    wait_until_saved(broker)
    with copy:
        assert "that this broker lacks" in fenced(copy)
        upload(broker, range(400, 800))


def test_a_renamed_clone_moves_across_a_restart_and_deletes_only_its_own(
    tmp_path, original, bucket
):
    with snapshot(original, tmp_path / "copy", bucket.settings | {"tier.site": "two"}) as copy:
        assert "is named two now" in fenced(copy)
        for name in ("a/b", "..", ""):
            assert copy.cli("tier", "claim", "--site", name, check=False).returncode == 2
        refuse_records(bucket)
        assert copy.admin("POST", "/tier/claim")[0] == 202
        tiered.wait_for_status(copy, "being copied to the site two")
        tiered.fill(copy, "t", range(400, 600))
        tiered.assert_whole(copy, "t", 600)
        copy.kill()
        bucket.fail_all(None)
        copy.start()
        upload(copy, range(600, 1000))
        tiered.assert_whole(copy, "t", 1000)
        assert "is in use" in copy.cli("tier", "claim", "--site", "site", check=False).stderr
        copy.cli("topic", "delete", "t")
        wait_until(lambda: not any("/logs/" in key for key in site_of(bucket, "two")), "the purge")
    upload(original, range(400, 800))
    tiered.assert_whole(original, "t", 800)


def test_a_renamed_broker_may_keep_its_site(original):
    original.stop()
    original.settings = original.settings | {"tier.site": "other"}
    original.start()
    assert "--site site" in fenced(original)
    original.cli("tier", "claim", "--site", "site")
    original.stop()
    original.start()
    upload(original, range(400, 800))


def test_check_reports_the_records_of_an_orphaned_history(tmp_path, original, bucket):
    copy, common = snapshot(original, tmp_path / "copy", bucket.settings), set(bucket.log_keys())
    upload(original, range(400, 800))
    original.kill()
    # Release 0.2.0 wrote on although they were there.
    hidden = {key: bucket.objects.pop(key) for key in set(bucket.log_keys()) - common}
    with copy:
        upload(copy, range(400, 1000), "new")
        bucket.objects |= hidden
        (problem,) = report(copy, "check", check=False)["problems"]
        assert "offsets 400 to 799 that a restore would not return" in problem["problem"]


def test_a_rehearsal_writes_and_forwards_nothing(tmp_path, original, bucket):
    original.cli("tier", "flush")
    before = site_of(bucket)
    with Broker(tmp_path / "centre") as centre:
        spare = Broker(tmp_path / "spare", bucket.settings, mirror_table(centre))
        assert report(spare, "restore", "--read-only")["generation"] is None
        with spare:
            tiered.fill(spare, "t", range(400, 800))
            tiered.assert_whole(spare, "t", 800)
            for command in ("claim", "flush"):
                assert "read-only" in spare.cli("tier", command, check=False).stderr
            time.sleep(2)
            assert "t" not in centre.cli("topic", "list").stdout.split()
            assert (site_of(bucket), original.admin_json("/tier")["fenced"]) == (before, None)
            spare.stop()
            (spare.data_dir / "sluice.read-only").unlink()
            spare.start()
            spare.cli("tier", "claim")
            tiered.wait_until_evicted(spare, "t")


def test_a_flush_leaves_nothing_behind_or_says_why(tmp_path, bucket):
    with Broker(tmp_path / "old", bucket.settings | HOURLY | {"shards": 2}) as old:
        tiered.create(old, "t", "-p", 3, segment_bytes=1 << 26)
        old.cli("topic", "create", "plain")
        tiered.fill(old, "t", range(20))
        old.cli("tier", "flush")
        tiered.fill(old, "t", range(20, 600))
        refuse_records(bucket)
        failed = old.cli("tier", "flush", check=False)
        assert (failed.returncode, "unavailable" in failed.stderr) == (1, True)
        bucket.fail_all(None)
        page.commit(old.bootstrap, "readers", "t", 590)
        flushed = json.loads(old.cli("tier", "flush", "--output", "json").stdout)
        assert (flushed["records_not_uploaded"], flushed["topics_not_tiered"]) == (0, ["plain"])
    new = Broker(tmp_path / "new", bucket.settings)
    tier(new, "restore")
    with new:
        tiered.assert_whole(new, "t", 600)
        assert committed(new, "readers", "t") == 590


def test_a_cluster_is_flushed_from_any_node_and_its_backup_is_fenced(tmp_path, bucket):
    def member():
        return cluster.others(cluster.node(cluster.metadata().controller_id))[0]

    def fill(numbers, salt=""):
        cluster.wait_until_in_sync("t")
        tiered.fill(cluster.leader("t"), "t", numbers, salt=salt)

    def stop():
        for node in cluster.nodes:
            node.kill()

    with Cluster(tmp_path / "site", 3, bucket.settings | HOURLY) as cluster:
        wait_until(lambda: member().admin_json("/cluster")["protocol_version"] >= 3, "the version")
        tiered.create(cluster, "t", "-p", 3, "--replication-factor", 3)
        fill(range(400))
        member().cli("tier", "flush")
        tiered.wait_until_evicted(cluster.leader("t"), "t")
        stop()
        for number, node in enumerate(cluster.nodes):
            shutil.copytree(node.data_dir, tmp_path / f"backup-{number}")
        cluster.start()
        fill(range(400, 440))
        leader = cluster.leader("t")
        leader.kill()
        cluster.leader("t", among=cluster.others(leader)).cli("tier", "flush")
        stop()
        before = site_of(bucket)
        for number, node in enumerate(cluster.nodes):
            shutil.rmtree(node.data_dir)
            shutil.copytree(tmp_path / f"backup-{number}", node.data_dir)
        cluster.start()
        fill(range(100), "new")
        assert all("up to offset 439" in fenced(node) for node in cluster.nodes)
        assert_claim_is_refused(member())
        follow_advice(member())
        member().cli("tier", "flush")
        assert read(cluster) == tiered.values(range(400)) + tiered.values(range(100), "new")
        assert site_of(bucket) == before


@pytest.mark.parametrize("consumed", [None, 30])
def test_a_restore_repeats_only_the_commands_that_it_announces(tmp_path, bucket, consumed):
    def wait_for_commands(broker, count):
        wait_until(lambda: "commands" in broker.cli("topic", "list").stdout, "the topic")
        wait_until(lambda: tiered.offset(broker, "commands", LATEST) >= count, "the commands")

    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", "commands")
        tiered.fill(centre, "commands", range(40))
        table = mirror_table(centre, 'topics = ["t"]\ndownlink.topics = ["commands"]\n')
        with Broker(tmp_path / "old", bucket.settings | HOURLY, table) as old:
            wait_for_commands(old, 40)
            if consumed:
                page.commit(old.bootstrap, "valves", "commands", consumed)
            old.cli("tier", "flush")
        new, first = Broker(tmp_path / "new", bucket.settings, table), consumed or 40
        (row,) = report(new, "restore", "--dry-run")["downlinks"]
        assert (row["resumes_at"], row["delivered_again"]) == (first, 40 - first)
        tier(new, "restore")
        tiered.fill(centre, "commands", range(40, 60))
        with new:
            wait_for_commands(new, 60 - first)
            assert read(new, "commands") == tiered.values(range(first, 60))


def test_a_damaged_state_is_saved_again_and_an_undeletable_one_stops_nothing(broker, bucket):
    broker.cli("topic", "create", "t")
    page.commit(broker.bootstrap, "a", "t", 0)
    wait_until_saved(broker)
    sound = site_of(bucket, "state")
    for damage in (lambda _: b"", lambda one: one[:-1] + bytes([one[-1] ^ 1])):
        bucket.objects |= {key: damage(one) for key, one in sound.items()}
        wait_until_saved(broker)
        assert site_of(bucket, "state") == sound
    bucket.fault = lambda method, key: "down" if (method, key) == ("DELETE", min(sound)) else None
    page.commit(broker.bootstrap, "a", "t", 1)
    wait_until_saved(broker)
    assert len(site_of(bucket, "state")) == len(sound) + 1
    tiered.wait_for_status(broker, "old states")


def test_late_uploads_are_a_warning(tmp_path, bucket):
    with Broker(tmp_path, bucket.settings | {"tier.rate.bytes.per.second": 10_000}) as broker:
        tiered.create(broker, "t")
        tiered.fill(broker, "t", range(6000))
        wait_until(lambda: broker.metrics().total("sluice_tier_upload_late_seconds"), "it", 60)
        tiered.wait_for_status(broker, "uploads of t-0 are late")
        broker.cli("topic", "delete", "t")
        tiered.wait_for_status(broker, "are late", is_shown=False)
