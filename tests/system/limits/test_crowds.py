"""Many clients that ask at the same moment, or leave before their answer, stay inside the memory limit."""

import contextlib
import re
import signal
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer

from support import pool
from support.mqtt_client import Client, Closed
from support.crowds import MEMORY_BYTES, new_topic, skip_frame
from support.crowds import anonymous_bytes
from support.bridges import until
from support.crowds import memory_used, peak_bytes
from wire import Wire, framed
from support.crowds import WAIT_MS, create, fetch, produce, subscribed

# What those who have left may keep together: memory that the allocator has for the next ones.
LEFT_BYTES_MAX = 15_000_000
# MQTT subscribers with messages in 1,000 partitions that fit.
READERS = 43
# What so many subscribers of 1,000 partitions reserve, with the partitions' feeds.
READERS_BYTES = READERS * 1_002_000 + 2_500_000
PUBLISHED = ("--mqtt-publish-rules", "t -> t/{key}")
GREETING = framed("ApiVersions", 0)
JOIN = framed("JoinGroup", 3, group_id="g", session_timeout_ms=WAIT_MS, rebalance_timeout_ms=WAIT_MS,
              member_id="", protocol_type="other", protocols=[{"name": "any", "metadata": b""}])


@pytest.fixture
def gateway(start_broker):
    """Starts one with these topics, each with its number of partitions."""

    def start(topics, *flags, shards=1):
        broker = start_broker(flags=("--memory", "130M", "--shards", str(shards), *flags))
        create(broker, topics)
        return broker

    return start


@pytest.fixture
def connect():
    """Makes a connection that the broker has accepted, and sends bytes on it."""
    with contextlib.ExitStack() as stack:

        def make(broker, requests=b""):
            wire = stack.enter_context(Wire(broker.bootstrap, seconds=120))
            wire.socket.sendall(GREETING + requests)
            assert wire.receive_frame()
            return wire

        yield make


def ask_at_once(broker, wires, request):
    """The broker finds the requests of all at one moment; returns the size of the smallest answer."""
    broker.process.send_signal(signal.SIGSTOP)
    for wire in wires:
        wire.socket.sendall(request)
    broker.process.send_signal(signal.SIGCONT)
    with ThreadPoolExecutor(len(wires)) as readers:
        return min(readers.map(skip_frame, wires))


def reset(client):
    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.socket.close()


def left_behind(broker, connect, requests, clients):
    """Bytes that stay of clients which go, one after the other, when the broker has their requests."""
    before = anonymous_bytes(broker)
    for _ in range(clients):
        wanted = broker.metrics().total("sluice_received_bytes_total") + len(GREETING + requests)
        wire = connect(broker, requests)
        until(lambda: broker.metrics().total("sluice_received_bytes_total") >= wanted)
        reset(wire)
    return anonymous_bytes(broker) - before


def hold_joins(broker, connect):
    """Further members wait for this one, which never joins again."""
    first = connect(broker)

    def has_joined():
        first.ask("FindCoordinator", 2, key="g", key_type=0)
        first.socket.sendall(JOIN)
        return first.receive("JoinGroup", 3)[0].error_code == 0

    until(has_joined)


@pytest.mark.parametrize("shards", [1, 2])
def test_all_search_large_batches_by_time(gateway, connect, shards):
    broker = gateway({"t": 32}, shards=shards)
    produce(broker, "t", range(32), 900_000)
    parts = [{"partition_index": index, "timestamp": 1} for index in range(32)]
    wires = [connect(broker) for _ in range(20)]
    for wire in wires:
        wire.send("ListOffsets", 1, replica_id=-1, topics=[{"name": "t", "partitions": parts}])
    for wire in wires:
        found = wire.receive("ListOffsets", 1)[0].topics[0].partitions
        assert [(one.error_code, one.offset) for one in found] == [(0, 0)] * 32
    assert peak_bytes(broker) < MEMORY_BYTES


@pytest.mark.parametrize("question", [
    pytest.param(framed("Metadata", 4, topics=None), id="Metadata"),
    pytest.param(framed("DescribeTopicPartitions", 0, topics=[], response_partition_limit=2000,
                        cursor=None), id="DescribeTopicPartitions"),
])
def test_all_ask_for_all_topics(gateway, connect, question):
    broker = gateway({f"plant.line.sensor-{number}": 1 for number in range(5_000)})
    assert ask_at_once(broker, [connect(broker) for _ in range(400)], question) > 100_000
    assert peak_bytes(broker) < MEMORY_BYTES


@pytest.mark.parametrize("shards, clients, value_bytes", [
    (1, 300, 900_000), (2, 300, 900_000), (1, 60, 3_500_000)])
def test_all_fetch_little_and_get_a_large_batch(gateway, connect, shards, clients, value_bytes):
    broker = gateway({"t": 1}, shards=shards)
    produce(broker, "t", [0], value_bytes)
    wires = [connect(broker) for _ in range(clients)]
    assert ask_at_once(broker, wires, fetch("t", 1, bytes_max=16_384)) > value_bytes
    assert peak_bytes(broker) < MEMORY_BYTES


def test_a_small_read_needs_little_of_the_memory_that_slow_consumers_keep(gateway, connect):
    broker = gateway({"t": 1}, *PUBLISHED)
    subscriber = subscribed(broker, "reader")
    produce(broker, "t", [0], 10)
    assert subscriber.message()
    assert connect(broker, fetch("t", 1, bytes_max=65_536)).receive_frame()
    most = re.search(r'high_water_bytes\{.*budget="responses"\} (\d+)', broker.metrics().text)
    assert int(most[1]) <= 2 * 65_536


def test_subscribers_of_many_partitions_end_at_a_bound(gateway):
    broker = gateway({"t": 1_000}, *PUBLISHED)
    pool.leave_free(broker, READERS_BYTES - 3_500_000)
    clients = [subscribed(broker, f"reader-{number}") for number in range(2 * READERS)]
    produce(broker, "t", [999], 10)
    assert all(one.message() for one in clients)
    assert memory_used(broker, "mqtt_sources") == 0
    # Only partitions with messages count.
    produce(broker, "t", range(999), 10)
    complete_count = 0
    for client in clients:
        with contextlib.suppress(Closed):
            complete_count += all(client.message() for _ in range(999))
    assert 0 < complete_count <= READERS
    assert peak_bytes(broker) < MEMORY_BYTES


def test_a_subscriber_that_outgrows_the_bound_is_disconnected_and_misses_nothing(gateway):
    broker = gateway({"t": 1_000}, "--mqtt-publish-rules", "t -> t/{key} qos=0\nu -> u/{key} qos=1")
    # Enough for the topic `u`, but not for its subscriber.
    pool.leave_free(broker, READERS_BYTES + 2_900_000)
    others = [subscribed(broker, f"reader-{number}") for number in range(READERS)]
    produce(broker, "t", range(1_000), 10)
    assert all(other.message() for other in others for _ in range(1_000))
    lasting = Client(broker.mqtt_port, "lasting", clean=False)
    assert lasting.subscribe(1, ("u/#", 1)) == [1]
    create(broker, {"u": 1_000})
    produce(broker, "u", range(1_000), 10)
    with pytest.raises(Closed):
        while lasting.message(acknowledge=False):
            pass
    assert "mqtt_subscribed_partitions" in broker.log()
    for other in others:
        other.close()
    until(lambda: broker.metrics().total("sluice_mqtt_connections") == 0)
    lasting = Client(broker.mqtt_port, "lasting", clean=False)
    assert all(lasting.message() for _ in range(1_000))


def test_slow_subscribers_keep_messages_of_one_partition_only(gateway):
    broker = gateway({"t": 200}, *PUBLISHED)
    subscriber = subscribed(broker, "reader")
    produce(broker, "t", range(200), 900_000)
    assert all(subscriber.message() for _ in range(200))
    assert peak_bytes(broker) < MEMORY_BYTES


def test_fetches_of_one_session_do_not_multiply_it(gateway, connect):
    broker = gateway({"t": 1_000})
    first = connect(broker, fetch("t", 1_000, max_wait_ms=0, session_epoch=0))
    session_id = first.receive("Fetch", 7)[0].session_id
    for epoch in range(1, 2_400, 40):
        epochs = range(epoch, epoch + 40)
        last = connect(broker, b"".join(
            fetch("t", 0, session_id=session_id, session_epoch=one) for one in epochs))
    assert peak_bytes(broker) < MEMORY_BYTES
    # Upon both a client names its partitions again.
    session_not_found, wrong_epoch = 70, 71
    assert last.receive("Fetch", 7)[0].error_code in (session_not_found, wrong_epoch)


def test_fetches_that_were_left_do_not_wait_on_another_shard(gateway, connect):
    broker = gateway({"t": 4_000}, shards=2)
    assert left_behind(broker, connect, fetch("t", 4_000), 300) < LEFT_BYTES_MAX


def test_subscribers_that_have_left_do_not_wait_on_another_shard(gateway):
    broker = gateway({"t": 400}, *PUBLISHED, shards=2)
    before = anonymous_bytes(broker)
    for _ in range(400):
        client = subscribed(broker, "reader")
        client.ping()
        client.receive()
        reset(client)
    assert anonymous_bytes(broker) - before < LEFT_BYTES_MAX


def test_fetches_that_were_left_do_not_wait_for_memory(gateway, connect):
    broker = gateway({"t": 100, "large": 1})
    produce(broker, "large", [0] * 3, 900_000)
    # The broker closes four of them every ten seconds.
    for _ in range(60):
        connect(broker, fetch("large", 1, bytes_max=4 << 20) * 8)
    until(lambda: broker.metrics().total("sluice_memory_budget_waits_total"))
    assert left_behind(broker, connect, fetch("t", 100) * 30, 200) < 2 * LEFT_BYTES_MAX


def test_changes_that_nobody_waits_for_do_not_pile_up_behind_a_stuck_disk(
        start_broker, fault_disk, connect):
    disk = fault_disk()
    broker = start_broker.without_start(disk.mount / "data", ("--memory", "130M", "--shards", "1"))
    # io_uring itself waits for a stuck write where the file system is one of FUSE.
    broker.environment["MONOIO_FORCE_LEGACY_DRIVER"] = "1"
    broker.start()
    create(broker, {"before": 1})
    disk.tell("hold write once journal/")
    patient = connect(broker)
    for name in ("begun", "queued"):
        patient.send("CreateTopics", 4, topics=[new_topic(name, 1)], timeout_ms=WAIT_MS)
    until(lambda: disk.figures()["held_writes"])
    names = [f"{number:0200}" for number in range(1_000)]
    for timeout_ms in (1, WAIT_MS):
        request = framed("DeleteTopics", 3, topic_names=names, timeout_ms=timeout_ms)
        assert left_behind(broker, connect, request, 150) < LEFT_BYTES_MAX
    disk.tell("release")
    assert [patient.receive("CreateTopics", 4)[0].topics[0].error_code for _ in range(2)] == [0, 0]


def test_a_client_that_is_not_read_is_seen_to_leave(gateway, connect):
    broker = gateway({"t": 1})
    hold_joins(broker, connect)
    for waiting in (JOIN, fetch("t", 1)):
        _stays, resets, closes = [connect(broker, waiting + GREETING * 70) for _ in range(3)]
        reset(resets)
        closes.socket.close()
    until(lambda: broker.metrics().total("sluice_connections") <= 3, seconds=40)
    assert broker.metrics().total("sluice_connections") == 3


def test_many_who_keep_little_behind_a_join_give_way(gateway, connect):
    broker = gateway({"t": 1})
    hold_joins(broker, connect)
    for _ in range(450):
        connect(broker, JOIN + GREETING * 14)
    produce(broker, "t", [0], 2_000_000)


@pytest.mark.parametrize("environment", [{}, {"MONOIO_FORCE_LEGACY_DRIVER": "1"}], ids=["ring", "epoll"])
def test_the_shard_answers_others_while_it_delivers_to_many_subscribers(start_broker, environment):
    broker = start_broker.without_start(flags=("--shards", "1", *PUBLISHED))
    broker.environment.update(environment)
    broker.start()
    create(broker, {"t": 1})
    subscribers = [subscribed(broker, f"reader-{number}", qos=0) for number in range(200)]
    records = 1_000
    each_round, seen = len(subscribers) * records, {0}
    producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.num.messages": records,
                         "linger.ms": 60_000})

    def delivered():
        seen.add(broker.metrics().total("sluice_mqtt_deliveries_total"))
        return max(seen)

    for rounds in range(1, 6):
        for _ in range(records):
            producer.produce("t", b"v", key="k")
        until(lambda: delivered() == rounds * each_round, seconds=60)
    # The shard itself tells the figure: it did so in the middle of a batch.
    assert any(count % each_round for count in seen), seen


def test_batches_of_tiny_records_are_delivered_whole_and_inside_the_limit(gateway):
    partitions, records = 6, 120_000
    broker = gateway({"t": partitions}, *PUBLISHED)
    client = subscribed(broker, "reader", qos=0)
    producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.num.messages": records + 1,
                         "batch.size": 3_900_000, "message.max.bytes": 3_900_000,
                         "queue.buffering.max.messages": 0, "linger.ms": 60_000})
    for index in range(partitions):
        for number in range(records):
            producer.produce("t", b"%d" % number, key=str(index), partition=index)
    assert producer.flush(60) == 0
    expected = {f"t/{index}": 0 for index in range(partitions)}
    for _ in range(partitions * records):
        topic, payload, *_ = client.message()
        assert int(payload) == expected[topic]
        expected[topic] += 1
    assert peak_bytes(broker) < MEMORY_BYTES / 2
    assert broker.metrics().total("sluice_mqtt_subscriber_reads_total") < partitions * records / 2_000
