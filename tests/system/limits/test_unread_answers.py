"""A client that does not read its answers: it is closed, and keeps the others waiting only for a while."""

import os
import select
import time

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from support.flag_broker import SHORT_TIMEOUTS, TIMEOUT_DIVISOR
from wire import Wire
from support.crowds import FETCH_BYTES, LOG_LINE, RECORDS, UNREADING_CLIENTS, UNREAD_FETCHES, VALUE_BYTES, ask_and_read_nothing, fetch_request, memory_used, peak_bytes, start_filled, take_all_memory

# Less than the memory of answers, and more than two sockets hold.
UNCROWDED_FETCHES = 6
SLOW_BYTES_A_SECOND = 20_000
# Six looks, each 2 s, and some for a busy machine.
CROWDED_SECONDS = 14 + 4
UNCROWDED_SECONDS = 30 / TIMEOUT_DIVISOR + 4 + 6


def fetch_bytes(wire, offset):
    answer = wire.ask("Fetch", 11, **fetch_request(offset))
    found = answer.responses[0].partitions[0]
    assert found.error_code == 0
    return len(found.records)


@pytest.mark.timed
def test_a_client_that_reads_nothing_keeps_metadata_of_nobody_and_fetches_for_a_while(start_broker):
    broker = start_filled(start_broker)
    began = time.monotonic()
    with take_all_memory(broker), Wire(broker.bootstrap, seconds=CROWDED_SECONDS) as other:
        asked = time.monotonic()
        answer = other.ask("Metadata", 8, topics=None, allow_auto_topic_creation=False,
                           include_cluster_authorized_operations=False,
                           include_topic_authorized_operations=False)
        took = time.monotonic() - asked
        assert [topic.name for topic in answer.topics if topic.name == "large"], answer
        assert took < 2, f"Metadata after {took:.1f} s"
        assert fetch_bytes(other, 3) > VALUE_BYTES
        took = time.monotonic() - began
        print(f"a fetch of somebody else was answered after {took:.1f} s")
        assert LOG_LINE in broker.log()
        assert fetch_bytes(other, 4) > VALUE_BYTES, "and the next one"
    broker.stop()


@pytest.mark.timed
def test_a_client_that_reads_nothing_is_closed_also_when_nobody_waits(start_broker):
    broker = start_filled(start_broker, environment=SHORT_TIMEOUTS)
    with ask_and_read_nothing(broker, UNCROWDED_FETCHES):
        began = time.monotonic()
        while LOG_LINE not in broker.log():
            assert time.monotonic() - began < UNCROWDED_SECONDS, broker.log()
            time.sleep(0.2)
        took = time.monotonic() - began
        print(f"closed after {took:.1f} s")
        assert took > 20 / TIMEOUT_DIVISOR, "it is given time when nobody waits"
    broker.stop()


def test_slow_clients_are_not_closed_while_others_wait(start_broker):
    broker = start_filled(start_broker)
    with take_all_memory(broker) as slow, Wire(broker.bootstrap) as other:
        other.send("Fetch", 11, **fetch_request(0))
        deadline = time.monotonic() + 2 * CROWDED_SECONDS
        taken = 0
        while time.monotonic() < deadline:
            # A client whose response waits for memory must not keep the others from reading.
            readable, _, _ = select.select([wire.socket for wire in slow], [], [], 0)
            for client in readable:
                count = len(client.recv(SLOW_BYTES_A_SECOND // 4))
                assert count, f"closed after {taken} bytes"
                taken += count
            time.sleep(0.25)
        assert taken > CROWDED_SECONDS * SLOW_BYTES_A_SECOND, "they were served"
        assert memory_used(broker, "responses") > 6 * FETCH_BYTES, "others still wait"
        assert LOG_LINE not in broker.log()
    broker.stop()


def test_fetches_behind_a_long_poll_keep_nobody_waiting(start_broker):
    broker = start_filled(start_broker)
    with Wire(broker.bootstrap, 40) as eager, Wire(broker.bootstrap, 10) as other:
        eager.send("Fetch", 11, **fetch_request(0, "quiet", 30_000))
        for number in range(UNREAD_FETCHES * UNREADING_CLIENTS):
            eager.send("Fetch", 11, **fetch_request(number % RECORDS))
        time.sleep(1)
        # What the long poll waits for: it needs memory for its answer now.
        producer = Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 0})
        producer.produce("quiet", b"news")
        assert producer.flush(10) == 0
        assert fetch_bytes(other, 3) > VALUE_BYTES
        for number in range(1 + UNREAD_FETCHES * UNREADING_CLIENTS):
            answer, _ = eager.receive("Fetch", 11)
            assert answer.responses[0].partitions[0].records, number
    broker.stop()


def test_a_large_request_does_not_wait_for_the_end_of_a_long_poll(start_broker):
    broker = start_broker(flags=("--memory", "64M", "--shards", "1"))
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    topic = NewTopic("large", 1, 1, config={"max.message.bytes": "8000000"})
    for future in admin.create_topics([topic]).values():
        future.result()
    with Wire(broker.bootstrap) as waiting:
        waiting.send("Fetch", 11, **fetch_request(0, "large", 20_000) | {"min_bytes": 50 << 20})
        time.sleep(0.5)
        producer = Producer({
            "bootstrap.servers": broker.bootstrap, "message.max.bytes": 8_000_000, "linger.ms": 0})
        producer.produce("large", os.urandom(7_000_000))
        assert producer.flush(10) == 0, "it waits"
    broker.stop()


def descriptions_question(names):
    resources = [{"resource_type": 2, "resource_name": name, "configuration_keys": None}
                 for name in names]
    return {"resources": resources, "include_synonyms": True, "include_documentation": True}


@pytest.mark.parametrize("api, version, topics, question", [
    ("DescribeConfigs", 3, 400, descriptions_question),
    ("ListConfigResources", 1, 2_000, lambda names: {"resource_types": []}),
])
def test_descriptions_behind_a_long_poll_do_not_pile_up(
        start_broker, api, version, topics, question):
    requests = 60
    broker = start_broker(flags=("--memory", "130M", "--shards", "1"))
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    names = [f"described-{number}".ljust(200, "-") for number in range(topics)]
    for future in admin.create_topics([NewTopic(name, 1, 1) for name in names]).values():
        future.result()
    question = question(names)
    with Wire(broker.bootstrap) as wire:
        wire.send(api, version, **question)
        one = len(wire.receive_frame())
        before = peak_bytes(broker)
        wire.send("Fetch", 11, **fetch_request(0, names[0], 3_000))
        for _ in range(requests):
            wire.send(api, version, **question)
        assert wire.receive_frame() is not None
        for _ in range(requests):
            assert len(wire.receive_frame()) == one
    grown = peak_bytes(broker) - before
    print(f"{grown} bytes for {requests} answers of {one} bytes")
    assert grown < requests * one / 4
    broker.stop()


def test_metadata_keeps_its_memory_until_it_is_taken_and_small_answers_do_not_wait(start_broker):
    # More than two sockets hold.
    partitions, requests = 3_000, 64
    broker = start_broker(flags=("--memory", "130M", "--shards", "1"))
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic("wide", partitions, 1)])["wide"].result()
    question = {"topics": None, "allow_auto_topic_creation": False}
    with ask_and_read_nothing(broker, 0) as unread, Wire(broker.bootstrap) as other:
        for _ in range(requests):
            unread.send("Metadata", 8, **question)
        deadline = time.monotonic() + 20
        looks = [0]
        # Until its socket is full, and what is built waits.
        while looks[-1] < 30 * partitions or looks[-10:] != looks[-1:] * 10:
            assert time.monotonic() < deadline, f"what is not read holds no memory: {looks[-10:]}"
            time.sleep(0.05)
            looks.append(memory_used(broker, "responses"))
        answer = other.ask("Metadata", 8, **question | {"topics": [{"name": "none"}]})
        assert len(answer.topics) == 1
    broker.stop()
