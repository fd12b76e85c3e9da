"""Tiered storage with a faulty store, a full disk, a wrong clock, clones and failovers."""

import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support import Broker, tiered, wait_until
from support.cluster import Cluster
from support.kafka import EARLIEST
from support.loop_disk import LoopDisk, why_not
from support.s3 import error
from support.tier_steps import mirror_table, mirrored, produce_all, produce_until_refused
from support.tiered import BEGAN_MS, EARLIEST_LOCAL, LATEST_TIERED
from support.wall_clock import WallClock


@pytest.mark.parametrize("store", ["bucket", "seaweed_bucket", "garage_bucket"])
def test_kills_and_a_store_that_throttles_loses_responses_and_cuts_bodies(tmp_path, request, store):
    bucket = request.getfixturevalue(store)
    bucket.fail_randomly(7, 0.4)
    with Broker(tmp_path / "gateway", bucket.settings) as broker:
        tiered.create(broker, "t")
        for first in range(0, 6000, 1000):
            tiered.fill(broker, "t", range(first, first + 1000))
            wait_until(lambda at=first: tiered.offset(broker, "t", LATEST_TIERED) > at, "an upload")
            broker.kill()
            broker.start()
        tiered.wait_until_evicted(broker, "t")
        tiered.assert_whole(broker, "t", 6000)
        assert tiered.offset(broker, "t", BEGAN_MS + 2345) == 2345
        assert set(bucket.faults) == {"503", "500", "down", "lose", "cut"}
        broker.cli("topic", "delete", "t")
        wait_until(lambda: not bucket.log_keys(), "the deletion")
    assert "X-Amz" not in broker.log()


@pytest.mark.parametrize(
    ("status", "code"), [(403, "AccessDenied"), (404, "NoSuchBucket"), (301, "PermanentRedirect")]
)
def test_refused_uploads_are_reported_and_evict_nothing(broker, bucket, status, code):
    tiered.create(broker, "t")
    wait_until(lambda: "claimed the site" in broker.log(), "the claim")
    bucket.fault = lambda method, _key: error(status, code) if method == "PUT" else None
    tiered.fill(broker, "t", range(1000))
    tiered.wait_for_status(broker, code)
    assert tiered.offset(broker, "t", EARLIEST_LOCAL) == 0
    bucket.fail_all(None)
    tiered.wait_until_evicted(broker, "t")
    tiered.wait_for_status(broker, code, is_shown=False)


def test_refused_downloads_are_reported_although_uploads_work(broker, bucket):
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(1000))
    tiered.wait_until_evicted(broker, "t")
    archived = error(403, "InvalidObjectState")
    bucket.fault = lambda method, key: archived if method == "GET" and key else None
    assert tiered.fetch(broker, "t", 0).error_code == 0
    tiered.wait_for_status(broker, "consumers of evicted records wait in t-0")
    bucket.fail_all(None)
    tiered.assert_whole(broker, "t", 1000)
    tiered.wait_for_status(broker, "InvalidObjectState", is_shown=False)


def test_renewed_credentials_are_used_without_a_restart(broker, bucket):
    right = bucket.credentials_file.read_text()
    bucket.credentials_file.write_text(right.replace("test-secret", "old-secret"))
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(1000))
    tiered.wait_for_status(broker, "SignatureDoesNotMatch")
    bucket.credentials_file.write_text(right)
    tiered.wait_until_evicted(broker, "t")
    assert "-secret" not in broker.log()


@pytest.mark.parametrize("store", ["bucket", "seaweed_bucket", "garage_bucket"])
def test_a_clock_at_1970_uploads_and_expires_nothing(tmp_path, request, store):
    bucket, clock = request.getfixturevalue(store), WallClock(tmp_path)
    clock.set(1000 - time.time())
    broker = Broker(tmp_path / "gateway", bucket.settings)
    broker.prefix = ["env", *(f"{name}={one}" for name, one in clock.environment.items())]
    with broker:
        tiered.create(broker, "t", retention_ms=60_000)
        tiered.fill(broker, "t", range(1000), began_ms=1)
        tiered.wait_until_evicted(broker, "t")
        clock.set(0)
        tiered.fill(broker, "t", range(1000, 2000), began_ms=clock.now_ms() + 600_000)
        tiered.wait_until_evicted(broker, "t")
        tiered.assert_whole(broker, "t", 2000)


BUDGET = {"storage.bytes.max": "3M", "storage.pack": "off", "tier.upload.interval": "1h"}


def test_a_byte_budget_takes_only_uploaded_records_while_the_bucket_works(tmp_path, bucket):
    with Broker(tmp_path, bucket.settings | BUDGET) as broker:
        broker.cli("topic", "create", "plain")
        tiered.fill(broker, "plain", range(200), began_ms=BEGAN_MS - 5000)
        tiered.create(broker, "t", local_retention_bytes=-2)
        produce_all(lambda: broker, 0, 20_000)
        assert tiered.offset(broker, "t", EARLIEST_LOCAL) > 10_000
        tiered.assert_whole(broker, "t", 20_000)
        tiered.assert_whole(broker, "plain", 200)


def test_a_byte_budget_in_an_outage_leaves_a_counted_gap_and_the_older_history(tmp_path, bucket):
    settings = bucket.settings | BUDGET | {"tier.upload.interval": 1}
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path, settings, mirror_table(centre)) as broker,
    ):
        tiered.create(broker, "t")
        tiered.fill(broker, "t", range(1000))
        tiered.wait_until_evicted(broker, "t")
        mirrored(centre, 1000)
        centre.kill()
        bucket.fail_all("down")
        produce_all(lambda: broker, 1000, 12_000)
        centre.start()
        bucket.fail_all(None)
        tiered.wait_until_evicted(broker, "t")
        found = tiered.consume(broker.bootstrap, "t")
        assert all(value == tiered.value(offset) for offset, value in found)
        assert (found[0][0], found[800][0], found[-1][0]) == (0, 800, 11_999)
        assert 12_000 - len(found) == broker.metrics().total("sluice_tier_lost_records_total") > 0
        tiered.wait_for_status(broker, "in neither tier")
        wait_until(lambda: mirrored(centre, 1001)[-1] == tiered.value(11_999), "the mirror")
        assert broker.metrics().total("sluice_mirror_missing_records_total") > 0


@pytest.mark.parametrize("limit", ["budget", "device"])
def test_a_full_disk_refuses_appends_until_the_bucket_is_back(tmp_path, request, bucket, limit):
    settings = bucket.settings | {"storage.pack": "off", "tier.when.full": "reject"}
    if limit == "budget":
        settings["storage.bytes.max"] = "3M"
    elif reason := why_not():
        pytest.skip(reason)
    else:
        disk = LoopDisk(tmp_path, 96)
        request.addfinalizer(disk.remove)
        settings["data.dir"] = str(disk.mount / "data")
    bucket.fail_all("down")
    with Broker(tmp_path / "gateway", settings) as broker:
        tiered.create(broker, "t", local_retention_bytes=-2, segment_bytes=1 << 20)
        accepted = produce_until_refused(broker, 0, 400_000)
        assert accepted < 400_000 and tiered.offset(broker, "t", EARLIEST_LOCAL) == 0
        bucket.fail_all(None)
        produce_all(lambda: broker, accepted, accepted + 8000)
        tiered.assert_whole(broker, "t", accepted + 8000)


def test_a_clone_that_claims_fences_the_original_and_an_old_backup(tmp_path, broker, bucket):
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(1000))
    tiered.wait_until_evicted(broker, "t")
    broker.process.send_signal(signal.SIGSTOP)
    for name in ("clone", "backup"):
        shutil.copytree(broker.data_dir, tmp_path / name / "data")
    broker.process.send_signal(signal.SIGCONT)
    with Broker(tmp_path / "clone", bucket.settings) as clone:
        clone.cli("tier", "claim")
        tiered.fill(clone, "t", range(1000, 2000))
        tiered.wait_until_evicted(clone, "t")
        tiered.fill(broker, "t", range(1000, 2000), salt="original")
        broker.cli("topic", "trim", "t", "--offset", 1000)
        tiered.wait_for_status(broker, "another broker has claimed")
        assert tiered.offset(broker, "t", EARLIEST_LOCAL) <= 1000
        with Broker(tmp_path / "backup", bucket.settings) as backup:
            tiered.wait_for_status(backup, "another broker has claimed")
            backup.cli("topic", "delete", "t")
            time.sleep(2)
        tiered.assert_whole(clone, "t", 2000)
        assert "claimed" not in clone.status_text()


def test_failovers_and_a_deposed_leader_keep_the_history_whole(tmp_path, bucket):
    bucket.fail_randomly(3, 0.15)
    with Cluster(tmp_path, 3, bucket.settings) as cluster:
        node = cluster.nodes[0]
        wait_until(lambda: node.admin_json("/cluster")["protocol_version"] >= 3, "the version")
        tiered.create(cluster, "t", "--replication-factor", 3)
        for first, is_paused in [(0, False), (1000, True), (2000, False), (3000, True)]:
            cluster.wait_until_in_sync("t")
            produce_all(lambda: cluster.leader("t"), first, first + 1000)
            leader = cluster.leader("t")
            leader.pause() if is_paused else leader.kill()
            successor = cluster.leader("t", among=cluster.others(leader))
            assert tiered.offset(successor, "t", EARLIEST) == 0
            tiered.wait_until_evicted(successor, "t")
            cluster.heal()
        assert tiered.consume(cluster.bootstrap, "t") == list(enumerate(tiered.values(range(4000))))
        for node in cluster.nodes:
            wait_until(lambda one=node: len(list(one.data_dir.glob("logs/t-0*/*.log"))) <= 3, "GC")


@pytest.mark.parametrize("limit", ["own", "mirror"])
def test_a_rate_limit_covers_uploads_and_downloads(tmp_path, bucket, limit):
    rate = 100_000
    with Broker(tmp_path / "centre") as centre:
        own = {"tier.rate.bytes.per.second": rate} if limit == "own" else {"tier.link": "hq"}
        table = mirror_table(centre, f'topics = "none"\n"rate.bytes.per.second" = {rate}\n')
        with Broker(tmp_path / "gateway", bucket.settings | own, table) as broker:
            began = time.monotonic()
            tiered.create(broker, "t")
            tiered.fill(broker, "t", range(2000))
            tiered.wait_until_evicted(broker, "t")
            tiered.assert_whole(broker, "t", 2000)
            # The last requests are paid for afterwards.
            assert 900_000 < bucket.body_bytes < rate * (time.monotonic() - began + 4)


def test_a_mirrors_monthly_cap_stops_uploads(tmp_path, bucket):
    with Broker(tmp_path / "centre") as centre:
        table = mirror_table(centre, 'topics = "none"\n"month.bytes.max" = "1Mi"\n')
        with Broker(tmp_path / "gateway", bucket.settings | {"tier.link": "hq"}, table) as broker:
            tiered.create(broker, "t")
            tiered.fill(broker, "t", range(8000))
            wait_until(lambda: bucket.body_bytes > 800_000, "uploads")
            time.sleep(3)
            assert bucket.body_bytes < 1 << 20
            assert tiered.offset(broker, "t", EARLIEST_LOCAL) < 4200


def test_ten_consumers_of_old_data_and_a_mirror_fit_into_130_mb(tmp_path, seaweed_bucket):
    count = 120_000
    with Broker(tmp_path / "centre") as centre:
        table = mirror_table(centre)
        with Broker(tmp_path / "gateway", seaweed_bucket.settings, table) as broker:
            centre.kill()
            tiered.create(broker, "t", segment_bytes=4 << 20)
            tiered.fill(broker, "t", range(count))
            wait_until(lambda: tiered.offset(broker, "t", EARLIEST_LOCAL) > 100_000, "eviction")
            expected = tiered.values(range(count))
            centre.start()

            def read(number):
                time.sleep(number / 2)
                return [value for _, value in tiered.consume(broker.bootstrap, "t")] == expected

            with ThreadPoolExecutor(10) as pool:
                assert all(pool.map(read, range(10)))
            assert mirrored(centre, count) == expected
            status = Path(f"/proc/{broker.process.pid}/status").read_text()
            peak_bytes = int(status.split("VmHWM:")[1].split()[0]) * 1024
            print(f"peak resident memory: {peak_bytes / 1e6:.0f} MB")
            assert peak_bytes < 130_000_000


def test_a_cluster_whose_disks_are_all_full_recovers_when_the_bucket_is_back(tmp_path, bucket):
    settings = bucket.settings | BUDGET | {"tier.when.full": "reject", "tier.upload.interval": 1}
    # 48 segments, or 5,760 records, and no further batch: how much of a partial segment fits
    # depends on the size of each write.
    settings["storage.bytes.max"] = 2_961_000
    bucket.fail_all("down")
    with Cluster(tmp_path, 3, settings) as cluster:
        node = cluster.nodes[0]
        wait_until(lambda: node.admin_json("/cluster")["protocol_version"] >= 3, "the version")
        tiered.create(cluster, "t", "--replication-factor", 3, local_retention_bytes=-2)
        cluster.wait_until_in_sync("t")
        # A node is full once its append buffer is. A restart empties the buffers, which then fill
        # together; otherwise a full leader may leave a follower with space in its buffer.
        produce_all(lambda: cluster.leader("t"), 0, 5760)
        cluster.wait_until_in_sync("t")
        for one in cluster.nodes:
            one.stop()
            one.start()
            cluster.wait_until_in_sync("t")
        number = 5760

        def fill():
            nonlocal number
            number = produce_until_refused(cluster.leader("t"), number, 20_000)
            return all(one.metrics().total("sluice_disk_full") for one in cluster.nodes)

        def has_evicted():
            # The leader may hand over to a follower that has space first.
            return tiered.list_offset(cluster.leader("t"), "t", EARLIEST_LOCAL).offset > 0

        wait_until(fill, "full nodes")
        bucket.fail_all(None)
        wait_until(has_evicted, "eviction")
        cluster.wait_until_in_sync("t")
        produce_all(lambda: cluster.leader("t"), number, number + 6000)
        found = tiered.consume(cluster.bootstrap, "t")
        assert found == list(enumerate(tiered.values(range(number + 6000))))


def test_an_upload_continues_after_damaged_records(broker):
    tiered.create(broker, "t", remote_storage_enable="false")
    tiered.fill(broker, "t", range(1000))
    broker.stop()
    segment = min(broker.data_dir.glob("logs/t-0~*/*.log"))
    segment.write_bytes(segment.read_bytes().replace(tiered.value(30), tiered.value(31)))
    broker.start()
    broker.cli("topic", "alter", "t", "-c", "remote.storage.enable=true")
    tiered.wait_until_evicted(broker, "t")
    kept = [*range(20), *range(40, 1000)]
    assert tiered.consume(broker.bootstrap, "t") == [(one, tiered.value(one)) for one in kept]
