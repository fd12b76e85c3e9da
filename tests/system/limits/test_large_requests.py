"""Requests that list very much, or whose answers are very large, stay inside the memory limit."""

import contextlib
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.crowds import Wire, peak_bytes
from support.crowds import MEMORY_BYTES, new_topic, skip_frame

LOG_LINE = "request has too many elements"
OFFSET_FETCH, DESCRIBE_GROUPS, DELETE_TOPICS, ELECT_LEADERS = 9, 15, 20, 43


@pytest.fixture
def broker(start_broker):
    return start_broker(flags=("--memory", "130M", "--shards", "1"))


def number(value):
    return struct.pack(">i", value)


def text(value):
    return struct.pack(">h", len(str(value))) + str(value).encode()


def array(element, count):
    return number(count) + b"".join(map(element, range(count)))


def one_topic(name, partitions):
    return number(1) + text(name) + array(number, partitions)


def ask(broker, key, version, body):
    with Wire(broker.bootstrap) as wire:
        wire.send_frame(struct.pack(">hhih", key, version, 1, -1) + body)
        return wire.receive_frame()


@pytest.mark.parametrize("key, version, body", [
    (OFFSET_FETCH, 5, lambda count: text("group") + one_topic("topic", count)),
    (DESCRIBE_GROUPS, 0, lambda count: array(text, count)),
    (DELETE_TOPICS, 1, lambda count: array(text, count) + number(10_000)),
])
def test_too_many_elements_close_the_connection_and_are_told_once(broker, key, version, body):
    assert ask(broker, key, version, body(80_000))
    for count in (100_000, 600_000):
        is_closed = ask(broker, key, version, body(count)) is None
        assert is_closed, count
    assert broker.log().count(LOG_LINE) == 1
    assert peak_bytes(broker) < MEMORY_BYTES


def test_many_long_lists_at_once_wait_for_one_another(broker):
    with Wire(broker.bootstrap) as wire:
        wire.ask("CreateTopics", 4, timeout_ms=30_000, topics=[new_topic("t", 1)])
    # Produce 8 with 80,000 empty batches: 640 KB, and 7 MB of error messages.
    head = struct.pack(">hhihhhi", 0, 8, 1, -1, -1, -1, 30_000)
    frame = head + number(1) + text("t") + array(lambda _: bytes(8), 80_000)
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(Wire(broker.bootstrap, 120)) for _ in range(22)]
        for wire in wires:
            wire.send_frame(frame)
        with Wire(broker.bootstrap, 120) as other:
            for _ in range(200):
                other.ask("ApiVersions", 2)
        with ThreadPoolExecutor(len(wires)) as readers:
            assert min(readers.map(skip_frame, wires)) > 5_000_000
    assert peak_bytes(broker) < MEMORY_BYTES


def test_a_long_name_is_not_repeated_for_each_partition(broker):
    answer = ask(broker, ELECT_LEADERS, 0, one_topic("x" * 30_000, 100) + number(1_000))
    assert len(answer) < 2 * 30_000


def test_ten_thousand_topics_are_created_and_described_at_once(broker):
    names = [f"sensor-{index}" for index in range(10_000)]
    with Wire(broker.bootstrap, 120) as wire:
        wire.send("CreateTopics", 7, timeout_ms=100_000, validate_only=False,
                  topics=[new_topic(name, 1) for name in names])
        assert skip_frame(wire) > 500 * len(names)
        wire.send("DescribeConfigs", 4, include_synonyms=True, include_documentation=True,
                  resources=[{"resource_type": 2, "resource_name": name, "configuration_keys": None}
                             for name in names])
        assert skip_frame(wire) > 2_000 * len(names)
    assert peak_bytes(broker) < MEMORY_BYTES


def test_offsets_that_are_not_read_do_not_pile_up_and_who_waits_is_answered(broker):
    offsets = [{"partition_index": index, "committed_offset": 1, "committed_metadata": "m" * 4_000}
               for index in range(400)]
    with Wire(broker.bootstrap, 60) as wire:
        wire.ask("CreateTopics", 4, timeout_ms=30_000, topics=[new_topic("wide", len(offsets))])
        wire.ask("FindCoordinator", 0, key="group")
        # Until the coordinator has loaded.
        assert any(wire.ask("OffsetFetch", 5, group_id="group", topics=None).error_code == 0
                   for _ in range(10_000))
        wire.ask("OffsetCommit", 2, group_id="group",
                 topics=[{"name": "wide", "partitions": offsets}])
        with contextlib.ExitStack() as stack:
            for _ in range(100):
                unread = stack.enter_context(Wire(broker.bootstrap))
                unread.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
                for _ in range(5):
                    unread.send("OffsetFetch", 5, group_id="group", topics=None)
                # A small answer waits for none of them.
                assert wire.ask("OffsetFetch", 5, group_id="other", topics=None).topics == []
            wire.send("OffsetFetch", 5, group_id="group", topics=None)
        answer, _ = wire.receive("OffsetFetch", 5)
    assert len(answer.topics[0].partitions) == len(offsets)
    assert peak_bytes(broker) < MEMORY_BYTES
