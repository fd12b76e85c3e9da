"""Ordinary Kafka programs at a full disk, with a backlog, and with many partitions."""

import contextlib
import random
import re
import time
from pathlib import Path

import pytest

from support import Broker, wait_until
from support.http_ingest import NDJSON, Http, listen
from support.kafka import EARLIEST, Connection, Record, batch

TIMED_OUT, TOO_LARGE, NOT_ENOUGH_REPLICAS, OUT_OF_ORDER = 7, 10, 19, 45
GATEWAY = {"memory": "130M", "shards": 1}
LIMITED = GATEWAY | {"storage.bytes.max": "40M"}


def one(size, producer=(-1, -1, -1)):
    return batch([Record(b"k", random.Random(1).randbytes(size), 1_700_000_000_000)], 0, producer)


def create(broker, topic, *flags):
    broker.cli("topic", "create", topic, "-c", "retention.ms=-1", *flags)


def produce(kafka, topic, batches, timeout_ms=30_000, times=1):
    """Sends a batch to each partition in one request, and returns the error codes."""
    partitions = [{"index": index, "records": data} for index, data in enumerate(batches)]
    data = [{"name": topic, "partition_data": partitions}]
    fields = {"transactional_id": None, "acks": -1, "timeout_ms": timeout_ms, "topic_data": data}
    for _ in range(times):
        kafka.send("Produce", 9, **fields)
    topics = [kafka.receive("Produce", 9)[0].responses[0] for _ in range(times)]
    return {result.error_code for topic in topics for result in topic.partition_responses}


def fill_disk_and_queue(broker, kafka):
    never = "min.compaction.lag.ms=9000000000000"
    create(broker, "fill", "-p", "2", "-c", "cleanup.policy=compact", "-c", never)
    large = one(800_000)

    def is_full():
        is_refused = produce(kafka, "fill", [large], 1, 12) == {NOT_ENOUGH_REPLICAS}
        return is_refused and broker.admin("GET", "/readyz")[0] == 503

    # Compaction closes segments every 15 s, which frees their preallocated ends.
    wait_until(lambda: is_full() and not time.sleep(16) and is_full(), "a full disk", 150)


@pytest.mark.parametrize("first", [0, 700], ids=["new", "forgotten"])
def test_no_batch_overtakes_a_producers_refused_first_one(tmp_path, first):
    with Broker(tmp_path, LIMITED) as broker, Connection(broker.bootstrap) as kafka:
        create(broker, "t")
        fill_disk_and_queue(broker, kafka)
        batches = one(900_000, (5, 0, first)), one(1, (5, 0, first + 1))
        assert produce(kafka, "t", batches[:1], 1) == {NOT_ENOUGH_REPLICAS}
        assert produce(kafka, "t", batches[1:], 1) <= {TIMED_OUT, OUT_OF_ORDER}
        kafka.ask("DeleteTopics", 4, topic_names=["fill"], timeout_ms=30_000)
        wait_until(lambda: broker.admin("GET", "/readyz")[0] == 200, "free space")
        assert [kafka.produce("t", 0, data) for data in batches] == [0, 1]


def test_a_waiting_batch_does_not_keep_its_whole_request(tmp_path):
    with Broker(tmp_path, LIMITED) as broker, Connection(broker.bootstrap) as kafka:
        fill_disk_and_queue(broker, kafka)
        before = broker.metrics().total("sluice_resident_memory_bytes")
        for _ in range(6):
            codes = produce(kafka, "fill", [one(900_000), one(1)], 1, 10)
        assert codes == {NOT_ENOUGH_REPLICAS, TIMED_OUT}
        assert broker.metrics().total("sluice_resident_memory_bytes") - before < 25e6


def test_a_request_has_a_full_batch_for_each_of_many_partitions(tmp_path):
    with Broker(tmp_path, GATEWAY) as broker, Connection(broker.bootstrap) as kafka:
        create(broker, "t", "-p", "12", "-c", "max.message.bytes=20000000")
        assert produce(kafka, "t", [one(1_000_000)] * 12) == {0}
        assert produce(kafka, "t", [one(9_000_000)]) == {TOO_LARGE}
        metadata = b"\0\3\0\1"
        kafka.socket.sendall((9_000_000).to_bytes(4, "big") + metadata)
        assert kafka.is_closed()


@pytest.mark.parametrize("retention_ms", [-1, pytest.param(10**12, marks=pytest.mark.default)])
def test_the_disk_limit_spares_a_small_topic(tmp_path, retention_ms):
    with Broker(tmp_path, LIMITED) as broker, Connection(broker.bootstrap) as kafka:
        configs = ["-c", "segment.bytes=65536", "-c", f"retention.ms={retention_ms}"]
        broker.cli("topic", "create", "history", *configs)
        create(broker, "readings")
        for _ in range(4):
            kafka.produce("history", 0, batch([Record(None, bytes(70_000), 1_600_000_000_000)]))
        large = one(900_000)
        for _ in range(60):
            kafka.produce("readings", 0, large)
        assert kafka.offset("readings", 0, EARLIEST) > 0
        assert kafka.offset("history", 0, EARLIEST) == 0


@pytest.mark.default
def test_deleted_partitions_share_their_flushes(tmp_path):
    with Broker(tmp_path, GATEWAY) as broker, Connection(broker.bootstrap) as kafka:
        create(broker, "t", "-p", "300")
        assert produce(kafka, "t", [one(1)] * 300) == {0}
        before = broker.metrics()

        def change(name):
            return broker.metrics().total(name) - before.total(name)

        kafka.ask("DeleteTopics", 4, topic_names=["t"], timeout_ms=30_000)
        wait_until(lambda: change("sluice_storage_logs") == -300, "the deletion")
        assert change("sluice_storage_journal_commits_total") < 50


@pytest.mark.parametrize("is_needed", [True, False])
def test_a_producer_that_dies_inside_a_request_releases_its_memory(tmp_path, is_needed):
    broker = Broker(tmp_path, GATEWAY)
    address = listen(broker)
    with broker, Connection(broker.bootstrap, 60) as kafka:
        kafka.ask("ApiVersions", 2)
        kafka.socket.sendall((20_000_000).to_bytes(4, "big") + b"\0\0\0\3" + bytes(100_000))
        create(broker, "t")
        if is_needed:
            lines = (b'"' + b"x" * 97 + b'"\n') * 20_000
            assert Http(address).post("/topics/t", lines, NDJSON).status == 200
        assert kafka.is_closed()


def test_twenty_groups_commit_offsets_of_a_thousand_topics(tmp_path):
    names = [f"sensor-{number}" for number in range(1000)]
    offsets = [{"partition_index": 0, "committed_offset": 0}]
    topics = [{"name": name, "partitions": offsets} for name in names]
    fields = {"member_id": "", "generation_id_or_member_epoch": -1, "topics": topics}
    with Broker(tmp_path, GATEWAY) as broker, Connection(broker.bootstrap) as kafka:
        new = [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in names]
        kafka.ask("CreateTopics", 4, topics=new, timeout_ms=30_000)

        def commits(group):
            kafka.ask("FindCoordinator", 1, key=group, key_type=0)
            results = kafka.ask("OffsetCommit", 8, group_id=group, **fields).topics
            return {result.partitions[0].error_code for result in results} == {0}

        before = broker.metrics().total("sluice_resident_memory_bytes")
        for number in range(20):
            wait_until(lambda number=number: commits(f"app-{number}"), "a commit", 20)
        assert broker.metrics().total("sluice_resident_memory_bytes") - before < 20e6


def test_the_largest_requests_to_a_full_disk_stay_inside_the_memory_limit(tmp_path):
    with Broker(tmp_path, GATEWAY | {"storage.bytes.max": "90M"}) as broker:
        create(broker, "idle", "-p", "9900")
        create(broker, "t", "-p", "33", "-c", "cleanup.policy=compact")
        batches = [one(1_000_000)] * 33
        for _ in range(9):
            # The broker may close the connection while the request is being sent.
            with contextlib.suppress(ConnectionError), Connection(broker.bootstrap) as kafka:
                produce(kafka, "t", batches, 1)
        assert broker.stored_bytes() > 60e6
        status = Path(f"/proc/{broker.process.pid}/status").read_text()
        assert int(re.search(r"VmHWM:\s+(\d+)", status)[1]) * 1024 < 130e6
