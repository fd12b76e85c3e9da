"""Retention in the bucket of a single gateway whose clock is wrong."""

from support import tiered, wait_until
from support.clocks import YEAR_SECONDS, ClockedBroker


def test_a_jump_deletes_no_object_and_future_timestamps_keep_none(tmp_path, bucket):
    with ClockedBroker(tmp_path / "gateway", bucket.settings) as gateway:
        tiered.create(gateway, "t", retention_ms=YEAR_SECONDS * 1000)
        for first, shift in [(0, 0), (1000, 10 * YEAR_SECONDS), (2000, 0)]:
            gateway.clock.set(shift)
            gateway.wait_for_retention()
            tiered.fill(gateway, "t", range(first, first + 1000), began_ms=gateway.clock.now_ms())
            tiered.wait_until_evicted(gateway, "t")
        tiered.assert_whole(gateway, "t", 3000)
        objects = set(bucket.log_keys())
        gateway.cli("topic", "alter", "t", "-c", "retention.ms=1000")
        wait_until(lambda: gateway.log_start("t") == 3000, "retention")
        wait_until(lambda: objects.isdisjoint(bucket.log_keys()), "the deletion of the objects")
