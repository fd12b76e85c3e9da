"""The mirror of a gateway whose clock is wrong: no record is lost, refused or doubled for that."""

import time

import pytest
from confluent_kafka import Producer

from support.mirror import (create_topic, judge_mirror, partitions, read_timestamps, status, wait_for,
                    wait_until_mirrored)
from support.wall_clock import WallClock
from support.workload import Workload

DAY = 86_400


@pytest.mark.parametrize("kind", ["kafka", "sluice"])
def test_a_clock_at_1970_that_is_set_and_runs_ahead_loses_nothing(mirrored, kind, tmp_path):
    clock = WallClock(tmp_path)
    clock.set(600 - time.time())
    # The centre's retention would hide records that arrive dated 1970.
    keep = ["log.retention.ms=-1"] if kind == "kafka" else ["--log-retention-ms", "-1"]
    pair = mirrored(kind, relay=True, environment=clock.environment, centre_settings=keep)
    gateway, relay = pair.gateway, pair.relay
    workload = Workload(gateway.bootstrap, "events", sizes=(120, 900), clock=clock.now_ms)
    workload.create_topic()
    workload.start()
    # The centre's clock corrects the first records, and the gateway's own those that wait.
    workload.wait_for_acknowledged(50)
    wait_for(lambda: any(one["cursor"] > 0 for one in partitions(gateway)))
    relay.cut()
    workload.wait_for_acknowledged(len(workload.acknowledged) + 100)
    assert 0 < uptime_and_clock(gateway) < DAY, "the gateway does not see the clock of the test"
    clock.set(0)
    relay.mend()
    workload.wait_for_acknowledged(len(workload.acknowledged) + 100)
    # Three days ahead, more than a centre takes; and back.
    clock.set(3 * DAY)
    dated_ahead = workload.sent + 1
    workload.wait_for_acknowledged(dated_ahead + 100)
    relay.cut()
    workload.wait_for_acknowledged(len(workload.acknowledged) + 100)
    gateway.kill()
    gateway.start()
    relay.mend()
    # Once the clock is right again, the mirror corrects these timestamps itself.
    wait_for(lambda: is_mirrored(gateway, workload.acknowledged.get(dated_ahead)))
    clock.set(0)
    workload.wait_for_acknowledged(len(workload.acknowledged) + 100)
    workload.finish()
    mirrored_to = wait_until_mirrored(gateway)
    counts = judge_mirror(gateway, pair.centre, workload)
    assert counts["missing"] == counts["dead-letters"] == mirrored_to["dead_letters"] == 0
    stamps = read_timestamps(pair.centre.bootstrap, "events")
    assert min(stamps) > (time.time() - DAY) * 1000, "a record of 1970 was not corrected"
    if kind == "kafka":
        assert max(stamps) < (time.time() + 3600) * 1000, "Kafka took a future that it refuses"
        assert "INVALID_TIMESTAMP" in gateway.log(), "the clock ahead was not tried"
    assert status(gateway)["lag_records"] == 0


def produce(gateway, *timestamps):
    producer = Producer({"bootstrap.servers": gateway.bootstrap})
    for timestamp in timestamps:
        producer.produce("events", b"reading", partition=0, timestamp=timestamp)
    assert producer.flush(20) == 0


def test_a_slow_clock_changes_no_timestamp_of_a_producer(mirrored, tmp_path):
    clock = WallClock(tmp_path)
    pair = mirrored("sluice", relay=True, environment=clock.environment,
                    centre_settings=["--log-retention-ms", "-1"])
    gateway, correct = pair.gateway, clock.now_ms()
    create_topic(gateway, "events", {"retention.ms": "-1"})
    gateway.stop()
    clock.set(-30 * DAY)
    gateway.start()
    produce(gateway, correct)
    wait_until_mirrored(gateway)
    pair.relay.cut()
    gateway.stop()
    gateway.start()
    slow, old = clock.now_ms(), correct - 40 * DAY * 1000
    produce(gateway, slow, correct, old)
    clock.set(0)
    pair.relay.mend()
    wait_until_mirrored(gateway)
    assert read_timestamps(pair.centre.bootstrap, "events") == [correct, slow, correct, old]


@pytest.mark.parametrize("kind", ["kafka", "sluice"])
def test_a_future_timestamp_that_the_centre_refuses_is_set_to_the_present(mirrored, kind):
    pair = mirrored(kind)
    create_topic(pair.centre, "events", {"message.timestamp.after.max.ms": "3600000"})
    create_topic(pair.gateway, "events", {})
    correct = int(time.time() * 1000)
    produce(pair.gateway, correct, correct + DAY * 1000, correct + 1_800_000)
    wait_until_mirrored(pair.gateway)
    kept, clamped, ahead = read_timestamps(pair.centre.bootstrap, "events")
    assert correct == kept <= clamped <= time.time() * 1000
    assert ahead == correct + 1_800_000


def is_mirrored(gateway, place):
    """Whether the mirror has passed the record at `place`, a partition and an offset."""
    return place is not None and any(
        one["topic"] == "events" and one["partition"] == place[0] and one["cursor"] > place[1]
        for one in partitions(gateway))


def uptime_and_clock(gateway):
    """Seconds since 1970 when the centre last acknowledged something, by the gateway's clock."""
    for line in gateway.metrics().text.splitlines():
        if line.startswith("sluice_mirror_last_success_time_seconds{"):
            return float(line.rsplit(" ", 1)[1])
    raise AssertionError("no time of a last success")
