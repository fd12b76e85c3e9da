"""Produce requests of up to 100 MiB, as franz-go and Sarama send after an outage, at 130 MB."""

import os
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, wait_until
from support.crowds import peak_bytes
from support.kafka import Connection, Record, batch
from wire import framed

UNKNOWN_TOPIC, TIMED_OUT, TOO_LARGE = 3, 7, 10
PARTITIONS = 100


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path, {"shards": 2}) as started:
        started.cli("topic", "create", "t", "--partitions", PARTITIONS)
        yield started


def sized(value_bytes, **fields):
    return batch([Record(None, os.urandom(value_bytes), 1)], **fields)


def request(topics, acks=-1, timeout_ms=100_000):
    """`topics` has a list of batches for each name, by partition."""
    topic_data = [
        {
            "name": name,
            "partition_data": [{"index": n, "records": b} for n, b in enumerate(batches)],
        }
        for name, batches in topics.items()
    ]
    fields = {"transactional_id": None, "acks": acks, "timeout_ms": timeout_ms}
    return fields | {"topic_data": topic_data}


def results(response):
    partitions = (entry for topic in response.responses for entry in topic.partition_responses)
    return [(entry.error_code, entry.base_offset) for entry in partitions]


def reserved_bytes(broker):
    metrics, name = broker.metrics(), "sluice_memory_budget_used_bytes"
    return sum(metrics.total(name, budget=budget) for budget in ("requests", "long_lists"))


@pytest.mark.parametrize("version", [3, pytest.param(9, marks=pytest.mark.default)])
def test_each_batch_gets_its_own_result_and_a_retry_stores_nothing(broker, version):
    producer = (7, 0, 0)
    stored = [sized(size, producer=producer) for size in (900_000, 10, 100_000)]
    batches = [stored[0], sized(40_000_000), *stored[1:]]
    fields = request({"t": batches, "missing": [sized(10)]})
    expected = [(0, 0), (TOO_LARGE, -1), (0, 0), (0, 0), (UNKNOWN_TOPIC, -1)]
    with Connection(broker.bootstrap) as kafka:
        for _ in range(2):
            assert results(kafka.ask("Produce", version, **fields)) == expected
        assert kafka.produce("t", 1, sized(10)) == 0
        # The broker sets the fields before the checksum.
        assert [kafka.fetch("t", index, 0)[17:] for index in (0, 2, 3)] == [b[17:] for b in stored]


def test_several_requests_of_100_megabytes_fit_the_memory(broker):
    frame = framed("Produce", 9, 1, **request({"t": [sized(1_000_000)] * PARTITIONS}))

    def send(_):
        with Connection(broker.bootstrap) as kafka:
            kafka.socket.sendall(frame)
            return results(kafka.receive("Produce", 9)[0])

    with ThreadPoolExecutor(3) as pool:
        offsets = sorted(result for of_request in pool.map(send, range(3)) for result in of_request)
    assert offsets == [(0, offset) for offset in range(3) for _ in range(PARTITIONS)]
    assert peak_bytes(broker) < 130_000_000


def test_requests_keep_their_order_also_without_acknowledgements(broker):
    with Connection(broker.bootstrap) as kafka:
        kafka.send("Produce", 9, **request({"t": [sized(1)]}, acks=0))
        kafka.send("Produce", 9, **request({"t": [sized(1_000_000)] * 12}, acks=0))
        assert kafka.produce("t", 0, sized(2)) == 2
        assert [len(record.value) for record in kafka.read("t")] == [1, 1_000_000, 2]


def test_a_request_that_breaks_off_or_is_malformed_frees_its_memory(broker):
    frame = framed("Produce", 3, 1, **request({"t": [sized(1_000_000)] * 12}))
    with Connection(broker.bootstrap) as kafka:
        kafka.socket.sendall(frame[:2_500_000])
        wait_until(lambda: reserved_bytes(broker) > 1_000_000, "the third batch")
    wait_until(lambda: reserved_bytes(broker) == 0, "the memory")
    with Connection(broker.bootstrap) as kafka:
        # The last batch reaches beyond the frame.
        kafka.socket.sendall(struct.pack(">i", len(frame) - 5) + frame[4:-980_000])
        assert kafka.is_closed()
    assert "a batch that fits the frame" in broker.log()
    wait_until(lambda: reserved_bytes(broker) == 0, "the memory")


def test_a_disk_that_hangs_gives_a_timeout_for_each_batch(fault_disk, start_broker):
    disk, count = fault_disk(), 250
    # With io_uring, the shard itself would wait for a write to FUSE.
    flags, driver = ("--memory", "130M", "--shards", "1"), {"MONOIO_FORCE_LEGACY_DRIVER": "1"}
    broker = start_broker(disk.mount / "data", flags, driver)
    broker.cli("topic", "create", "t", "--partitions", count)
    # Batches of this size go through the journal.
    batches = [sized(60_000, producer=(7, 0, 0))] * count
    broker.cli("topic", "create", "probe", "--partitions", 1)
    with Connection(broker.bootstrap) as kafka:

        def holds_a_commit():
            """The held write may also be one of the zeros that the journal writes ahead."""
            disk.tell("hold write once journal/")
            probe = request({"probe": [sized(1)]}, timeout_ms=1000)
            return results(kafka.ask("Produce", 9, **probe)) == [(TIMED_OUT, -1)]

        wait_until(holds_a_commit, "a commit that hangs")
        late = kafka.ask("Produce", 9, **request({"t": batches}, timeout_ms=1000))
        assert results(late) == [(TIMED_OUT, -1)] * count
        wait_until(lambda: reserved_bytes(broker) == 0, "the memory")
        disk.tell("release")
        assert results(kafka.ask("Produce", 9, **request({"t": batches}))) == [(0, 0)] * count
