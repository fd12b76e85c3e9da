"""Batches that the mirror sends again after it has lost the connection."""

import time

import pytest
from confluent_kafka import Producer

from support.mirror import create_topic, read_messages, status, wait_until_mirrored
from support.wall_clock import WallClock

READINGS = [b"%d" % number for number in range(20)]


def produce(gateway, values, age_seconds=0):
    """The timestamps are spread over the last `age_seconds`."""
    producer = Producer({"bootstrap.servers": gateway.bootstrap, "linger.ms": 1000})
    for index, value in enumerate(values):
        seconds = time.time() - age_seconds * (1 - index / len(values))
        producer.produce("events", value, partition=0, timestamp=int(seconds * 1000))
    assert producer.flush(60) == 0


def values_at(centre):
    return [message.value() for message in read_messages(centre.bootstrap, "events")]


@pytest.mark.parametrize("keys", [{}, {"status.interval": "1m"}], ids=["quorum", "status"])
def test_a_record_above_the_request_limit_stops_nothing_without_ntp(
    mirrored, seeded, tmp_path, keys
):
    pair = mirrored("sluice", relay=True, environment=WallClock(tmp_path).environment, **keys)
    pair.relay.request_bytes_max = 50_000
    create_topic(pair.gateway, "events", {})
    produce(pair.gateway, [seeded.randbytes(80_000), *READINGS])
    wait_until_mirrored(pair.gateway)
    assert values_at(pair.centre) == READINGS
    assert status(pair.gateway)["dead_letters"] == 1


@pytest.mark.parametrize("timestamp_type", ["CreateTime", "LogAppendTime"])
def test_a_resent_backlog_is_reported_only_if_kafka_has_replaced_its_times(
    mirrored, timestamp_type
):
    pair = mirrored("kafka", relay=True)
    create_topic(pair.centre, "events", {"message.timestamp.type": timestamp_type})
    create_topic(pair.gateway, "events", {})
    pair.relay.arm("hold")
    produce(pair.gateway, READINGS, age_seconds=600)
    assert pair.relay.answered.wait(120)
    pair.relay.cut()
    pair.relay.mend()
    wait_until_mirrored(pair.gateway)
    assert values_at(pair.centre) == READINGS
    assert ("mirror_append_time" in pair.gateway.log()) == (timestamp_type == "LogAppendTime")
