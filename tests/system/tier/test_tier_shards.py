"""Tiered storage on a broker with several shards."""

import time

import pytest

from support import Broker, tiered


@pytest.mark.timed
def test_idle_shards_take_nothing_from_the_rate(tmp_path, bucket):
    rate = 100_000
    settings = {"shards": 4, "memory": "400M", "tier.rate.bytes.per.second": rate}
    with Broker(tmp_path, bucket.settings | settings) as broker:
        tiered.create(broker, "t")
        began = time.monotonic()
        tiered.fill(broker, "t", range(2000))
        tiered.wait_until_evicted(broker, "t")
        tiered.assert_whole(broker, "t", 2000)
        seconds = time.monotonic() - began
        assert rate * seconds * 0.45 < bucket.body_bytes < rate * (seconds + 4)
