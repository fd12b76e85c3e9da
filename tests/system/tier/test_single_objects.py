"""Whichever object fails, and whatever needs it, the rest of the site goes on."""

import time

import pytest

from support import Broker, losses, page, tiered, wait_until
from support.takeover import HOURLY, fenced, site_of, snapshot
from support.tier_steps import (
    committed,
    end_of,
    hanging,
    keep_locally,
    report,
    spoil,
    tier,
    upload,
    wait_until_saved,
)


@pytest.fixture
def site(broker):
    tiered.create(broker, "t")
    upload(broker, 0, 1200)
    tiered.wait_until_evicted(broker, "t")
    wait_until_saved(broker)
    return broker


@pytest.mark.parametrize("is_running", [pytest.param(True, marks=pytest.mark.default), False])
def test_a_lost_claim_is_written_again(site, bucket, is_running):
    lost = site_of(bucket, "owner")
    if not is_running:
        site.stop()
        lost |= site_of(bucket, "state")
    for key in lost:
        del bucket.objects[key]
    if not is_running:
        site.start()
    upload(site, 1200, 1600)
    tiered.wait_until_evicted(site, "t")
    assert site_of(bucket, "owner")


@pytest.mark.parametrize(
    "damage", [pytest.param("missing", marks=pytest.mark.default), "corrupt", "denied", "500"]
)
def test_a_restore_needs_no_single_key_of_the_state(tmp_path, site, bucket, damage):
    page.commit(site.bootstrap, "readers", "t", 7)
    site.cli("tier", "flush")
    site.kill()
    new, sound = Broker(tmp_path / "new", bucket.settings), site_of(bucket, "state")
    for key in sorted(sound, reverse=True):
        bucket.objects |= sound
        spoil(bucket, key, damage)
        assert report(new, "restore", "--dry-run")["partitions"][0]["log_end"] == 1200
    assert key in report(new, "check", check=False)["problems"][0]["problem"]
    tier(new, "restore")
    with new:
        assert committed(new, "readers", "t") == 7


@pytest.mark.parametrize("damage", ["denied", "500"])
def test_a_restore_keeps_the_place_of_a_withheld_newest_object(tmp_path, site, bucket, damage):
    site.kill()
    new, key = Broker(tmp_path / "new", bucket.settings), bucket.log_keys()[0]
    spoil(bucket, key, damage)
    assert key in report(new, "restore")["skipped_objects"][0]["problem"]
    with new:
        wait_until(lambda: tiered.fetch(new, "t", 0).records, "the older records")
        upload(new, 1200, 1600)
        bucket.fail_all(None)
        tiered.wait_until_evicted(new, "t")
        tiered.assert_whole(new, "t", 1600)


@pytest.mark.parametrize("damage", ["denied", "500"])
def test_check_names_a_withheld_object_and_continues(site, bucket, damage):
    missing, withheld = bucket.log_keys()[-2:]
    spoil(bucket, missing, "missing")
    spoil(bucket, withheld, damage)
    first, second = report(site, "check", "--download", check=False)["problems"]
    assert withheld in first["problem"] and missing in second["problem"]


@pytest.mark.parametrize("damage", ["denied", "500"])
def test_a_move_leaves_a_withheld_object_behind(tmp_path, site, bucket, damage):
    key = bucket.log_keys()[-1]
    with snapshot(site, tmp_path / "copy", bucket.settings | {"tier.site": "two"}) as copy:
        fenced(copy)
        spoil(bucket, key, damage)
        copy.admin("POST", "/tier/claim")
        upload(copy, 1200, 1600)
        found = [offset for offset, _ in tiered.consume(copy.bootstrap, "t")]
        assert found == [*range(end_of(key), 1600)]
        assert key in copy.log() and losses.entries(copy)


def test_readers_do_not_wait_again_for_records_that_are_listed_as_lost(site, bucket):
    key = bucket.log_keys()[-1]
    spoil(bucket, key, "corrupt")
    found = tiered.consume(site.bootstrap, "t")
    site.stop()
    spoil(bucket, key, "denied")
    site.start()
    assert tiered.consume(site.bootstrap, "t") == found


def test_a_flush_repairs_a_corrupt_block_before_the_disk_is_given_up(tmp_path, bucket):
    with Broker(tmp_path / "old", bucket.settings | HOURLY) as old:
        tiered.create(old, "t", local_retention_bytes=-2)
        tiered.fill(old, "t", range(800))
        old.cli("tier", "flush")
        spoil(bucket, bucket.log_keys()[-1], "corrupt")
        old.cli("tier", "flush")
    new = Broker(tmp_path / "new", bucket.settings)
    tier(new, "restore")
    with new:
        tiered.assert_whole(new, "t", 800)


@pytest.mark.timed
def test_a_hanging_object_costs_the_uploads_one_timeout(broker, bucket):
    tiered.create(broker, "t", local_retention_bytes=-2)
    upload(broker, 0, 800)
    with hanging(bucket, bucket.log_keys()[-1:]) as asked:
        keep_locally(broker, 1)
        wait_until(lambda: asked, "the read")
        time.sleep(15)
        upload(broker, 800, 1200)
        tiered.wait_until_evicted(broker, "t")
        assert len(asked) == 1
        tiered.assert_whole(broker, "t", 1200)
