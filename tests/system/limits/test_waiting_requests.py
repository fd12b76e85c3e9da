"""Requests that wait for minutes do not keep the memory of requests from everybody else."""

import contextlib
import struct
import time

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from support.mqtt_client import Client
from support.bridges import until
from wire import Wire, batch

# Far beyond the patience of `produce`.
WAIT_MS = 300_000


@pytest.fixture
def broker(start_broker):
    started = start_broker(flags=("--memory", "130M", "--shards", "1"))
    admin = AdminClient({"bootstrap.servers": started.bootstrap})
    for future in admin.create_topics([NewTopic("t", 1, 1), NewTopic("quiet", 1, 1)]).values():
        future.result()
    return started


def of_requests(broker, figure, budget="requests"):
    start = f'sluice_memory_budget_{figure}{{shard="0",budget="{budget}"}} '
    (row,) = [row for row in broker.metrics().text.splitlines() if row.startswith(start)]
    return int(row.removeprefix(start))


def wait_until_most_is_taken(broker):
    deadline = time.monotonic() + 30
    while of_requests(broker, "used_bytes") < 13_000_000:
        assert time.monotonic() < deadline, "the requests hold memory"
        time.sleep(0.05)


def produce(broker):
    """A request of 3 MB, of which the last partition has a record."""
    parts = [{"index": 1, "records": bytes(3_000_000)}, {"index": 0, "records": batch()}]
    with Wire(broker.bootstrap, seconds=60) as wire:
        answer = wire.ask("Produce", 8, transactional_id=None, acks=-1, timeout_ms=30_000,
                          topic_data=[{"name": "t", "partition_data": parts}])
    assert answer.responses[0].partition_responses[1].error_code == 0


def send_long_poll(wire):
    """One that counts as 400 KB."""
    part = {"partition": 0, "partition_max_bytes": 4096, "fetch_offset": 0}
    wire.send("Fetch", 12, replica_id=-1, max_wait_ms=WAIT_MS, min_bytes=1, max_bytes=1 << 20,
              isolation_level=0, session_id=0, session_epoch=-1, rack_id="r" * 30_000,
              topics=[{"topic": "quiet", "partitions": [part] * 2_100}])


def send_14_megabytes(wire):
    """Requests that are refused at once, and keep their memory until it is their turn to say so."""
    data = [{"name": "t", "partition_data": [{"index": 1, "records": bytes(1_000_000)}]}]
    for _ in range(13):
        wire.send("Produce", 8, transactional_id=None, acks=-1, timeout_ms=30_000, topic_data=data)


def join(wire, member_id=""):
    wire.send("JoinGroup", 3, group_id="g", session_timeout_ms=WAIT_MS,
              rebalance_timeout_ms=WAIT_MS, member_id=member_id, protocol_type="other",
              protocols=[{"name": "any", "metadata": b""}])


def receive_empty_answer(wire):
    (found,) = wire.receive("Fetch", 12)[0].responses[0].partitions
    assert (found.error_code, found.high_watermark) == (0, 0)


def test_long_polls_are_answered_when_others_find_no_memory(broker):
    with Wire(broker.bootstrap) as waiting:
        send_long_poll(waiting)
        send_14_megabytes(waiting)
        wait_until_most_is_taken(broker)
        produce(broker)
        receive_empty_answer(waiting)


def test_long_polls_keep_no_producer_waiting_and_give_way_to_one_another(broker):
    with Wire(broker.bootstrap, seconds=60) as waiting, Wire(broker.bootstrap, seconds=60) as later:
        for _ in range(35):
            send_long_poll(waiting)
        until(lambda: broker.metrics().total("sluice_memory_budget_used_bytes") > 13_000_000)
        produce(broker)
        assert of_requests(broker, "waits_total") == 0
        for _ in range(10):
            send_long_poll(later)
        for _ in range(35):
            receive_empty_answer(waiting)
        assert of_requests(broker, "waits_total", "long_polls") > 0


def test_small_mqtt_messages_pass_large_requests_that_wait(broker):
    sensor, subscriber = Client(broker.mqtt_port, "sensor"), Client(broker.mqtt_port, "reader")
    assert subscriber.subscribe(1, ("s/#", 0)) == [0]
    with contextlib.ExitStack() as stack:
        for _ in range(8):
            wire = stack.enter_context(Wire(broker.bootstrap))
            wire.ask("ApiVersions", 2)
            wire.socket.sendall(struct.pack(">ihhih", 8_000_000, 3, 4, 1, -1) + bytes(8_000))
        until(lambda: of_requests(broker, "waits_total") == 7)
        sensor.publish("s/a", "at most once")
        sensor.publish("s/a", "at least once", qos=1, packet_id=1)
        assert [subscriber.message()[1] for _ in range(2)] == [b"at most once", b"at least once"]
        assert of_requests(broker, "waits_total") == 7


def test_who_keeps_much_behind_a_join_is_closed_and_who_only_joins_is_not(broker):
    with contextlib.ExitStack() as stack:
        first, modest, greedy = [stack.enter_context(Wire(broker.bootstrap)) for _ in range(3)]
        deadline = time.monotonic() + 30
        while True:
            first.ask("FindCoordinator", 2, key="g", key_type=0)
            join(first)
            joined = first.receive("JoinGroup", 3)[0]
            if joined.error_code == 0:
                break
            assert time.monotonic() < deadline, "the group has a coordinator"
        # Both wait for the first one to join again.
        join(modest)
        join(greedy)
        send_14_megabytes(greedy)
        wait_until_most_is_taken(broker)
        produce(broker)
        assert greedy.receive_frame() is None
        join(first, joined.member_id)
        assert modest.receive("JoinGroup", 3)[0].error_code == 0


def test_the_head_of_a_frame_reserves_nothing(broker):
    with contextlib.ExitStack() as stack:
        for _ in range(2):
            wire = stack.enter_context(Wire(broker.bootstrap))
            wire.ask("ApiVersions", 2)
            wire.socket.sendall(struct.pack(">ihhih", 8_000_000, 3, 4, 1, -1))
        produce(broker)
        assert of_requests(broker, "waits_total") == 0
