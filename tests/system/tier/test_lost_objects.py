"""Objects that the bucket loses, damages, withholds or keeps, and a bucket that is replaced."""

import time

import pytest

from support import Broker, losses, tiered, wait_until
from support.cluster import Cluster
from support.s3 import Bucket, error
from support.tier_steps import DENIED, end_of, keep_locally, report, spoil, upload
from support.tiered import BEGAN_MS, EARLIEST_LOCAL


@pytest.mark.parametrize(
    "damage",
    [pytest.param("corrupt", marks=pytest.mark.default), "missing", "truncated", "denied", "500"],
)
def test_a_damaged_object_is_uploaded_again_before_the_eviction(broker, bucket, damage):
    tiered.create(broker, "t", local_retention_bytes=-2)
    upload(broker, 0, 800)
    keys = bucket.log_keys()
    size = len(bucket.objects[keys[-1]])
    spoil(bucket, keys[-1], damage)
    keep_locally(broker, 1)
    tiered.wait_until_evicted(broker, "t")
    tiered.assert_whole(broker, "t", 800)
    assert sum(len(bucket.objects[key]) for key in set(bucket.log_keys()) - set(keys)) < size + 5000
    assert not losses.entries(broker)


@pytest.mark.parametrize("damage", ["missing", "corrupt", "truncated"])
def test_a_lost_object_costs_its_records_until_it_returns(broker, bucket, damage):
    tiered.create(broker, "t")
    upload(broker, 0, 1200)
    tiered.wait_until_evicted(broker, "t")
    key, before = bucket.log_keys()[-2:]
    whole, lost = bucket.objects[key], range(end_of(before), end_of(key))
    spoil(bucket, key, damage)
    found = tiered.consume(broker.bootstrap, "t")
    assert found == [(one, tiered.value(one)) for one in range(1200) if one not in lost]
    assert tiered.offset(broker, "t", BEGAN_MS + lost.start) == lost.stop
    losses.wait_for_entries(broker, ("t", lost[0], lost[-1], "all", "", "object_lost", "lost"))
    broker.stop()
    bucket.objects[key] = whole
    broker.start()
    tiered.assert_whole(broker, "t", 1200)
    losses.wait_for_entries(broker)


@pytest.mark.default
def test_a_rehearsal_skips_a_lost_object_only_while_the_site_has_a_claim(tmp_path, broker, bucket):
    tiered.create(broker, "t")
    upload(broker, 0, 1200)
    tiered.wait_until_evicted(broker, "t")
    key, before = bucket.log_keys()[-2:]
    lost = range(end_of(before), end_of(key))
    broker.cli("tier", "flush")
    broker.stop()
    spare = Broker(tmp_path / "spare", bucket.settings)
    report(spare, "restore", "--read-only")
    spoil(bucket, key, "missing")
    claims = {key: bucket.objects.pop(key) for key in list(bucket.objects) if "/owner/" in key}
    with spare:
        restore_entry = ("t", 1200, None, "all", "", "recovery", "possible")
        for _ in range(4):
            assert not tiered.fetch(spare, "t", lost.start).records
            time.sleep(0.5)
        losses.wait_for_entries(spare, restore_entry)
        bucket.objects.update(claims)
        expected = [(offset, tiered.value(offset)) for offset in range(1200) if offset not in lost]
        assert tiered.consume(spare.bootstrap, "t") == expected
        object_entry = ("t", lost[0], lost[-1], "all", "", "object_lost", "lost")
        losses.wait_for_entries(spare, restore_entry, object_entry)


@pytest.mark.parametrize("fault", [DENIED, error(404, "NoSuchKey")], ids=["denied", "not_found"])
def test_a_store_that_delivers_nothing_causes_no_eviction_and_no_skip(broker, bucket, fault):
    tiered.create(broker, "t")
    upload(broker, 0, 800)
    tiered.wait_until_evicted(broker, "t")
    broker.stop()
    bucket.fault = lambda method, key: fault if method == "GET" and key else None
    broker.start()
    upload(broker, 800, 1600)
    tiered.wait_for_status(broker, "cannot be read back")
    for _ in range(8):
        assert not tiered.fetch(broker, "t", 0).records
        time.sleep(0.5)
    assert tiered.offset(broker, "t", EARLIEST_LOCAL) <= 800
    bucket.fail_all(None)
    tiered.wait_until_evicted(broker, "t")
    tiered.assert_whole(broker, "t", 1600)
    tiered.wait_for_status(broker, "cannot be read", is_shown=False)
    assert not losses.entries(broker)


def test_a_new_bucket_is_filled_and_changing_back_loses_nothing(tmp_path, broker, bucket):
    def move_to(other):
        broker.stop()
        broker.settings["tier.endpoint"] = other.settings["tier.endpoint"]
        broker.start()
        wait_until(lambda: broker.admin_json("/tier")["fenced"], "the missing claim")

    tiered.create(broker, "t", local_retention_bytes=400_000)
    upload(broker, 0, 1600)
    wait_until(lambda: tiered.offset(broker, "t", EARLIEST_LOCAL) > 600, "the eviction")
    with Bucket(tmp_path) as empty:
        move_to(empty)
        start = tiered.offset(broker, "t", EARLIEST_LOCAL)
        assert not tiered.fetch(broker, "t", 0, wait_ms=2000).records
        broker.cli("tier", "claim")
        tiered.wait_for_status(broker, f"sluice topic trim t --partition 0 --offset {start}`")
        keep_locally(broker, 1)
        tiered.wait_until_evicted(broker, "t")
        assert [one for one, _ in tiered.consume(broker.bootstrap, "t")] == [*range(start, 1600)]
        keep_locally(broker, -2)
        upload(broker, 1600, 2400)
        move_to(bucket)
    broker.cli("tier", "claim")
    keep_locally(broker, 1)
    tiered.wait_until_evicted(broker, "t")
    tiered.assert_whole(broker, "t", 2400)
    losses.wait_for_entries(broker)


def test_an_undeletable_object_holds_back_nothing_else(broker, bucket):
    tiered.create(broker, "t")
    upload(broker, 0, 1200)
    locked, oldest = bucket.log_keys()[-2:]
    bucket.fault = lambda method, key: DENIED if (method, key) == ("DELETE", locked) else None
    broker.cli("topic", "trim", "t", "--offset", 900)
    tiered.wait_for_status(broker, "cannot be deleted in t-0")
    wait_until(lambda: oldest not in bucket.objects, "the other deletion")
    upload(broker, 1200, 2000)
    tiered.wait_until_evicted(broker, "t")
    broker.cli("topic", "delete", "t")
    tiered.wait_for_status(broker, "deleted topic")
    wait_until(lambda: bucket.log_keys() == [locked], "the other deletions")
    bucket.fail_all(None)
    wait_until(lambda: not bucket.log_keys(), "the last deletion")
    tiered.wait_for_status(broker, "may delete objects", is_shown=False)


def test_a_limited_link_finds_every_corrupt_block_too(tmp_path, bucket):
    with Broker(tmp_path, bucket.settings | {"tier.rate.bytes.per.second": 10**7}) as broker:
        tiered.create(broker, "t", local_retention_bytes=-2)
        upload(broker, 0, 6000)
        spoil(bucket, bucket.log_keys()[-5], "corrupt")
        keep_locally(broker, 1)
        tiered.wait_until_evicted(broker, "t")
        tiered.assert_whole(broker, "t", 6000)


def test_a_new_leader_repairs_before_any_replica_evicts(tmp_path, bucket):
    with Cluster(tmp_path, 3, bucket.settings) as cluster:
        node = cluster.nodes[0]
        wait_until(lambda: node.admin_json("/cluster")["protocol_version"] >= 3, "the version")
        tiered.create(cluster, "t", "--replication-factor", 3, local_retention_bytes=-2)
        cluster.wait_until_in_sync("t")
        leader = cluster.leader("t")
        upload(leader, 0, 1600)
        leader.kill()
        keys = bucket.log_keys()
        for key, damage in [(keys[0], "missing"), (keys[1], "missing"), (keys[-1], "corrupt")]:
            spoil(bucket, key, damage)
        successor = cluster.leader("t", among=cluster.others(leader))
        keep_locally(successor, 1)
        tiered.wait_until_evicted(successor, "t")
        cluster.heal()
        cluster.wait_until_in_sync("t")
        successor.kill()
        tiered.assert_whole(cluster.leader("t", among=cluster.others(successor)), "t", 1600)
