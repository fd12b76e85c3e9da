"""Reading ahead: a consumer from the start gets the same bytes, and nobody waits for its memory."""

import os
import re
import time

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from support.crowds import create, produce
from support.flag_broker import SHORT_TIMEOUTS
from wire import Wire

LARGE, SMALL = 1 << 20, 16 << 10
# Time in which what nobody asked for is dropped: five seconds, at a look at idle connections.
DROPPED_SECONDS = 40
OFFSET_OUT_OF_RANGE = 1
RECORDS, VALUE_BYTES = 12_000, 1_000


def fetch_all(wire, offsets, bytes_max):
    """What one fetch gives of partitions, named in the order of the dictionary."""
    parts = [{"partition": index, "partition_max_bytes": bytes_max, "fetch_offset": offset}
             for index, offset in offsets.items()]
    answer = wire.ask(
        "Fetch", 11, replica_id=-1, max_wait_ms=0, min_bytes=1, max_bytes=50 << 20,
        isolation_level=0, session_id=0, session_epoch=-1, rack_id="",
        topics=[{"topic": "t", "partitions": parts}])
    return answer.responses[0].partitions


def fetch(wire, offset, bytes_max):
    """The bytes of one fetch, its error and the high watermark."""
    found, = fetch_all(wire, {0: offset}, bytes_max)
    return bytes(found.records or b""), found.error_code, found.high_watermark


def next_offset(records):
    """The offset after the last of whole batches."""
    at, after = 0, None
    while at < len(records):
        base = int.from_bytes(records[at:at + 8], "big")
        after = base + int.from_bytes(records[at + 23:at + 27], "big") + 1
        at += 12 + int.from_bytes(records[at + 8:at + 12], "big")
    assert at == len(records), "whole batches"
    return after


def read_on(wire, offset, bytes_max, count=None):
    """All bytes from an offset on, or those of some fetches, and the offset after them."""
    found, end = [], None
    while offset != end and count != 0:
        records, error, end = fetch(wire, offset, bytes_max)
        assert error == 0 and len(records) <= bytes_max
        found.append(records)
        offset = next_offset(records) or offset
        count = None if count is None else count - 1
    return b"".join(found), offset


def start_filled(start_broker):
    broker = start_broker(flags=("--memory", "130M", "--shards", "1"), environment=SHORT_TIMEOUTS)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    for future in admin.create_topics([NewTopic("t", 1, 1)]).values():
        future.result()
    producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.size": 12_000, "linger.ms": 5})
    for _ in range(RECORDS):
        producer.produce("t", os.urandom(VALUE_BYTES), partition=0)
        producer.poll(0)
    assert producer.flush(60) == 0
    return broker


def reads_ahead(broker):
    """How many reads ahead were used and were of no use."""
    pattern = r'^sluice_fetch_read_ahead_total\{.*outcome="%s".*\} (\d+)$'
    metrics = broker.metrics().text
    return tuple(sum(map(int, re.findall(pattern % outcome, metrics, re.M)))
                 for outcome in ("used", "unused"))


def wait_until_dropped(broker):
    deadline = time.monotonic() + DROPPED_SECONDS
    while reads_ahead(broker)[1] == 0:
        assert time.monotonic() < deadline, "what nobody asked for is dropped"
        time.sleep(0.5)


def test_what_was_read_ahead_is_what_the_log_holds(start_broker):
    broker = start_filled(start_broker)
    with Wire(broker.bootstrap) as wire:
        plain, end = read_on(wire, 0, SMALL)
        assert (end, reads_ahead(broker)) == (RECORDS, (0, 0))
        ahead, end = read_on(wire, 0, LARGE)
        assert end == RECORDS
        used, unused = reads_ahead(broker)
        assert (used >= 5, unused) == (True, 0), (used, unused)
        # An answer with less room than what was read ahead is cut between batches.
        first, offset = read_on(wire, 0, LARGE, count=2)
        second, offset = read_on(wire, offset, LARGE // 4, count=9)
        third, end = read_on(wire, offset, LARGE)
        assert end == RECORDS
    assert ahead == plain
    assert first + second + third == plain


@pytest.mark.parametrize("shards, memory", [(1, "130M"), (2, "240M")])
@pytest.mark.parametrize("moved", [0, 1, 2], ids=["in order", "as librdkafka", "as Java"])
def test_partitions_are_read_ahead_in_the_order_of_their_turns(start_broker, shards, memory, moved):
    partitions, batches, fetches = 16, 8, 40
    broker = start_broker(flags=("--memory", memory, "--shards", str(shards)))
    create(broker, {"t": partitions})
    produce(broker, "t", list(range(partitions)) * batches, 900_000)
    offsets = dict.fromkeys(range(partitions), 0)
    with Wire(broker.bootstrap) as wire:
        for _ in range(fetches):
            served = [one for one in fetch_all(wire, offsets, LARGE) if one.records]
            assert len(served) == 2
            for one in served:
                offsets[one.partition_index] += 1
                assert next_offset(bytes(one.records)) == offsets[one.partition_index]
            for one in served[:moved]:
                offsets[one.partition_index] = offsets.pop(one.partition_index)
    assert reads_ahead(broker)[0] >= 0.8 * 2 * fetches


def test_deleted_records_are_not_given_because_they_were_read_ahead(start_broker):
    broker = start_filled(start_broker)
    with Wire(broker.bootstrap) as wire:
        _, offset = read_on(wire, 0, LARGE, count=1)
        wire.ask("DeleteRecords", 1, timeout_ms=10_000, topics=[
            {"name": "t", "partitions": [{"partition_index": 0, "offset": RECORDS - 10}]}])
        records, error, _ = fetch(wire, offset, LARGE)
        assert (records, error) == (b"", OFFSET_OUT_OF_RANGE)
    # It had been read ahead, and nobody got it.
    wait_until_dropped(broker)
    assert reads_ahead(broker)[0] == 0


def test_at_the_end_of_the_log_nothing_is_read_ahead(start_broker):
    broker = start_filled(start_broker)
    # What is not in segments yet is not read ahead: a stop writes all of it there.
    broker.stop()
    broker.start()
    with Wire(broker.bootstrap) as wire:
        # Two full answers: the second, which was read ahead, ends where the log does.
        _, offset = read_on(wire, RECORDS - 400, LARGE // 4, count=1)
        _, end = read_on(wire, offset, LARGE // 4, count=1)
        assert (end, reads_ahead(broker)) == (RECORDS, (1, 0))
        # Something else is dropped in time, and the end with it if it was read.
        read_on(wire, 0, LARGE, count=1)
    wait_until_dropped(broker)
    assert reads_ahead(broker) == (1, 1)


def test_readers_that_go_away_leave_the_memory_to_others(start_broker):
    broker = start_filled(start_broker)
    with Wire(broker.bootstrap) as wire:
        # Each goes on from another offset, and none comes back for what was read for it.
        offset = 0
        for _ in range(8):
            _, after = read_on(wire, offset, LARGE, count=1)
            _, offset = read_on(wire, after - 1, SMALL, count=1)
        # An answer of all that answers may take needs what is kept for those.
        all_of_it, end = read_on(wire, 0, 50 << 20)
        assert end == RECORDS and len(all_of_it) > RECORDS * VALUE_BYTES
    wait_until_dropped(broker)
