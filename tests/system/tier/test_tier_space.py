"""`storage.bytes.max` while the bucket is down, silent, unreadable or has lost records."""

import threading
import time

import pytest

from support import Broker, losses, tiered, wait_until
from support.kafka import EARLIEST
from support.mirror_tables import completed
from support.s3 import error
from support.tier_steps import DENIED, end_of, produce_all, produce_until_refused, spoil, upload
from support.tiered import EARLIEST_LOCAL

# About 5,800 records.
BUDGET = {"storage.bytes.max": "3M", "storage.pack": "off"}


def test_eviction_keeps_space_free_for_an_outage(tmp_path, bucket):
    with Broker(tmp_path, bucket.settings | BUDGET | {"tier.when.full": "reject"}) as broker:
        tiered.create(broker, "t", local_retention_bytes=-2)
        produce_all(lambda: broker, 0, 8000)
        wait_until(lambda: tiered.offset(broker, "t", EARLIEST_LOCAL) > 3000, "the eviction")
        bucket.fail_all("down")
        assert produce_until_refused(broker, 8000, 8800) == 8800


@pytest.mark.default
def test_a_closed_link_stops_intake_on_no_shard(tmp_path, bucket):
    hour = (time.gmtime().tm_hour + 6) % 24
    settings = bucket.settings | BUDGET | {"shards": 2, "memory": "400M", "tier.link": "hq"}
    with Broker(tmp_path / "centre") as centre:
        table = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\ntopics = ["alarms"]\n'
        )
        with Broker(tmp_path / "gateway", settings, table) as gateway:
            tiered.create(gateway, "t")
            upload(gateway, 0, 400)
        table += f'windows = ["{hour:02}:00-{hour:02}:30"]\n'
        with Broker(tmp_path / "gateway", settings, table) as gateway:
            produce_all(lambda: gateway, 400, 8000)
            # The last records may be in the journal alone, where the limit does not count them.
            wait_until(lambda: tiered.offset(gateway, "t", EARLIEST_LOCAL) > 400, "the deletion")
            produce_all(lambda: gateway, 8000, 9000)


@pytest.mark.timed
def test_a_silent_bucket_does_not_keep_other_topics_waiting_for_space(tmp_path, bucket):
    released, waits = threading.Event(), []
    with Broker(tmp_path, bucket.settings | BUDGET) as broker:
        tiered.create(broker, "t", local_retention_bytes=-2)
        broker.cli("topic", "create", "plain")
        upload(broker, 0, 4000)
        bucket.fault = lambda _method, _key: released.wait(120) and None
        for first in range(0, 10_000, 1000):
            began = time.monotonic()
            tiered.fill(broker, "plain", range(first, first + 1000))
            waits.append(time.monotonic() - began)
        # A request times out after 20 s. Only noticing the silence may take some seconds.
        assert max(waits) < 10 and sorted(waits)[-2] < 3, waits
        released.set()
        tiered.assert_whole(broker, "t", 4000)


def test_records_that_cannot_be_read_back_are_not_the_first_to_go(tmp_path, bucket):
    bucket.fault = lambda method, key: DENIED if method == "GET" and key else None
    with Broker(tmp_path, bucket.settings | BUDGET) as broker:
        tiered.create(broker, "t", local_retention_bytes=-2)
        broker.cli("topic", "create", "plain")
        upload(broker, 0, 2000)
        tiered.fill(broker, "plain", range(8000))
        wait_until(lambda: tiered.offset(broker, "plain", EARLIEST) > 0, "the budget")
        assert tiered.offset(broker, "t", EARLIEST_LOCAL) == 0


def test_what_was_dropped_in_an_outage_is_read_back_afterwards(tmp_path, bucket):
    # A limited link has no periodic audit within the test.
    with Broker(tmp_path, bucket.settings | BUDGET | {"tier.rate.bytes.per.second": 10**7}) as one:
        tiered.create(one, "t", local_retention_bytes=-2)
        upload(one, 0, 4000)
        bucket.fail_all("down")
        key = bucket.log_keys()[-1]
        spoil(bucket, key, "missing")
        tiered.fill(one, "t", range(4000, 7600))
        wait_until(lambda: tiered.offset(one, "t", EARLIEST_LOCAL) >= end_of(key), "the budget")
        bucket.fail_all(None)
        losses.wait_for_entries(one, ("t", 0, end_of(key) - 1, "all", "", "object_lost", "lost"))


@pytest.mark.parametrize("refusal", [error(403, "QuotaExceeded"), error(500, "InternalError")])
def test_expired_objects_are_deleted_from_a_full_bucket(broker, bucket, refusal):
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(1000))
    tiered.wait_until_evicted(broker, "t")
    oldest = bucket.log_keys()[-1]
    bucket.fault = lambda method, _: method == "PUT" and oldest in bucket.objects and refusal
    tiered.fill(broker, "t", range(1000, 1200))
    broker.cli("topic", "trim", "t", "--offset", 1000)
    tiered.wait_until_evicted(broker, "t")
    assert [offset for offset, _ in tiered.consume(broker.bootstrap, "t")] == [*range(1000, 1200)]
    assert not losses.entries(broker)
