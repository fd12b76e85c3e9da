"""Damage on the disk that nobody has read yet: the scrub finds it, under a broker that goes on."""

import re
import time

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from support.stored_files import TOPIC, fetch
from support.producers import deliver

SEGMENT_BYTES = 64 * 1024
RECORDS = 300
CORRUPT_MESSAGE = 2
SOUND = "scrub complete: no corruption found"
HALT = ["--storage-on-corruption", "halt"]
FLAGS = [*HALT, "--shards", "1", "--log-segment-bytes", str(SEGMENT_BYTES),
         "--storage-scrub-interval-ms", "1000"]


def value(number):
    return f"{number} ".ljust(1_000, "x").encode()


def produce(broker, partition, first, count):
    values = map(value, range(first, first + count))
    deliver(broker, TOPIC, values, {"batch.num.messages": 10}, partition=partition)


def read(broker, partition, offset, count):
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "reader"})
    consumer.assign([TopicPartition(TOPIC, partition, offset)])
    try:
        return [consumer.poll(10) for _ in range(count)]
    finally:
        consumer.close()


def wait_for(broker, holds, seconds=30):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, broker.log()
        time.sleep(0.1)


def closed_segments(broker, partition):
    return sorted((broker.data_dir / "logs").glob(f"{TOPIC}-{partition}~*/*.log"))[:-1]


def flip_bit(path):
    """Changes a value in the middle of the file, or changes it back; returns its number."""
    content = path.read_bytes()
    found = re.compile(rb"(\d+) ([xh])xxx").search(content, len(content) >> 1)
    with open(path, "r+b") as file:
        file.seek(found.start(2))
        file.write(bytes([found[2][0] ^ 0x10]))
    return int(found[1])


@pytest.mark.default
@pytest.mark.promise
def test_the_scrub_finds_a_changed_byte_and_the_rest_goes_on(start_broker):
    broker = start_broker(flags=FLAGS)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(TOPIC, 2, 1)])[TOPIC].result(20)
    for partition in range(2):
        produce(broker, partition, 0, RECORDS)
    wait_for(broker, lambda: all(len(closed_segments(broker, one)) >= 3 for one in range(2)))
    wait_for(broker, lambda: SOUND in broker.log())
    assert re.search(r"^sluice_partitions_stopped.* 0$", broker.metrics().text, re.MULTILINE)

    # One bit in the middle of a segment that nobody reads.
    damaged = closed_segments(broker, 0)[1]
    changed = flip_bit(damaged)
    wait_for(broker, lambda: "scrub found corrupt records" in broker.log())
    told = broker.log()
    line = next(line for line in told.splitlines() if "scrub found corrupt records" in line)
    assert f"{TOPIC}-0" in line and damaged.name in line, line
    assert re.search(r"^sluice_partitions_stopped.* 1$", broker.metrics().text, re.MULTILINE)
    # The pass that found it, and the next ones, do not call everything sound.
    wait_for(broker, lambda: "scrub incomplete" in broker.log())
    told = broker.log()
    assert SOUND not in told[told.index(line):]

    # All but the batch of ten records at most can be rescued.
    before, at, behind = [fetch(broker, offset) for offset in (0, changed, changed + 10)]
    assert value(changed - 10) in before.records and b" hxxx" not in before.records
    assert at.error_code == CORRUPT_MESSAGE and not at.records
    assert value(RECORDS - 1) in behind.records
    produce(broker, 1, RECORDS, 20)
    messages = read(broker, 1, 0, RECORDS + 20)
    assert [message.value() for message in messages] == [value(n) for n in range(RECORDS + 20)]


@pytest.mark.parametrize("way_back", ["backup", "trim"])
def test_damage_in_an_active_segment_is_found_and_known_to_each_start(start_broker, way_back):
    broker = start_broker(flags=["--shards", "1"])

    def stopped_after_restart(scrub_interval="604800000"):
        broker.kill()
        broker.flags = [*HALT, "--shards", "1", "--storage-scrub-interval-ms", scrub_interval]
        broker.start()
        return broker.metrics().total("sluice_partitions_stopped")

    produce(broker, 0, 0, RECORDS)
    broker.stop()
    (active,) = (broker.data_dir / "logs").glob(f"{TOPIC}-0~*/*.log")
    flip_bit(active)
    stopped_after_restart("1000")
    wait_for(broker, lambda: "scrub found corrupt records" in broker.log())
    assert stopped_after_restart() == 1
    broker.stop()
    assert stopped_after_restart() == 1

    first = 0 if way_back == "backup" else RECORDS - 50
    if way_back == "backup":
        flip_bit(active)
    else:
        assert stopped_after_restart("off") == 0
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        (deleted,) = admin.delete_records([TopicPartition(TOPIC, 0, first)]).values()
        deleted.result(20)
    assert stopped_after_restart() == 0
    produce(broker, 0, RECORDS, 1)
    numbers = range(first, RECORDS + 1)
    assert [one.value() for one in read(broker, 0, first, len(numbers))] == list(map(value, numbers))
