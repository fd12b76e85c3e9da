"""All kinds of load at once stay inside the memory limit, and none keeps another from its turn."""

import contextlib
import itertools
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.crowds import create, fetch, produce, subscribed
from support.crowds import skip_frame
from support.bridges import until
from support.crowds import (LOG_LINE, ask_and_read_nothing, fetch_request, peak_bytes,
                                 start_filled, take_all_memory)
from wire import Wire, batch, framed

WIDE_PARTITIONS, LOAD_SECONDS = 900, 15


def produce_request(topic, partitions, value_bytes):
    records = batch(os.urandom(value_bytes), timestamp=int(time.time() * 1000))
    data = [{"index": index, "records": records} for index in partitions]
    return framed("Produce", 8, transactional_id=None, acks=-1, timeout_ms=30_000,
                  topic_data=[{"name": topic, "partition_data": data}])


@pytest.mark.parametrize("shards, megabytes, topics", [
    (1, 80, 5), (2, 130, 10), (4, 130, 8)])
def test_producers_consumers_and_metadata_of_thousands_of_partitions(
        start_broker, shards, megabytes, topics):
    broker = start_broker(flags=("--memory", f"{megabytes}M", "--shards", str(shards)))
    wide = [f"wide-{number}" for number in range(topics)]
    create(broker, dict.fromkeys(wide, WIDE_PARTITIONS) | {"backlog": 4, "bulk": 5})
    produce(broker, "backlog", range(4), 950_000)
    sizes = (30_000, 100_000, 300_000, 600_000, 950_000)
    kinds = [
        (20, [produce_request(topic, range(WIDE_PARTITIONS), 200) for topic in wide]),
        (30, [produce_request("bulk", [index], size) for index, size in enumerate(sizes)]),
        (60, [fetch("backlog", 4)]),
        (40, [fetch("backlog", 4, bytes_max=16_384)]),
        (30, [fetch(topic, WIDE_PARTITIONS, max_wait_ms=500) for topic in wide]),
        (10, [framed("Metadata", 4, topics=None)]),
    ]
    clients = [(number, requests) for count, requests in kinds for number in range(count)]
    end = time.monotonic() + LOAD_SECONDS

    def run(client):
        number, requests = client
        with Wire(broker.bootstrap, seconds=240) as wire:
            for request in itertools.islice(itertools.cycle(requests), number, None):
                wire.socket.sendall(request)
                assert skip_frame(wire)
                if time.monotonic() > end:
                    return

    with ThreadPoolExecutor(len(clients)) as threads:
        results, tight_when_near = threads.map(run, clients), []
        while time.monotonic() < end:
            if broker.metrics().total("sluice_resident_memory_bytes") > 0.7 * megabytes * 1e6:
                tight_when_near.append('sluice_memory_tight{shard="0"} 1' in broker.metrics().text)
            time.sleep(0.2)
        list(results)
    # A few looks may have met only the moments before memory went back.
    assert any(tight_when_near) or len(tight_when_near) < 10
    print(f"peak: {peak_bytes(broker) / 1e6:.0f} MB, tight at {sum(tight_when_near)} looks")
    assert peak_bytes(broker) < megabytes * 1e6
    until(lambda: broker.metrics().total("sluice_memory_tight") == 0, seconds=120)


def fetched_bytes(broker, topic):
    with Wire(broker.bootstrap, seconds=60) as wire:
        answer = wire.ask("Fetch", 11, **fetch_request(0, topic))
    return len(answer.responses[0].partitions[0].records)


def test_a_small_record_is_fetched_while_others_hold_all_memory_for_answers(start_broker):
    broker = start_filled(start_broker)
    produce(broker, "quiet", [0], 100)
    with take_all_memory(broker):
        assert fetched_bytes(broker, "quiet") > 100
        assert LOG_LINE not in broker.log(), "nobody had to be closed for it"


def test_a_subscriber_is_served_while_others_hold_all_memory_for_answers(start_broker):
    broker = start_filled(start_broker, "--mqtt-publish-rules", "quiet -> t/{key}")
    subscriber = subscribed(broker, "reader")
    with take_all_memory(broker):
        produce(broker, "quiet", [0], 100)
        assert subscriber.message(timeout=60)
        assert LOG_LINE not in broker.log(), "nobody had to be closed for it"


def test_answers_get_smaller_while_slow_consumers_hold_memory(start_broker):
    broker = start_broker(flags=("--memory", "130M", "--shards", "1"))
    create(broker, {"large": 1})
    produce(broker, "large", [0] * 60, 50_000)
    full_bytes = fetched_bytes(broker, "large")
    with contextlib.ExitStack() as stack:
        for _ in range(4):
            stack.enter_context(ask_and_read_nothing(broker, 30))
        until(lambda: 50_000 < fetched_bytes(broker, "large") < full_bytes)
        assert LOG_LINE not in broker.log(), "nobody had to be closed for it"


def test_a_backlog_on_one_of_two_shards_does_not_wait_for_min_bytes(start_broker):
    broker = start_broker(flags=("--memory", "130M", "--shards", "2"))
    create(broker, {"t": 4})
    produce(broker, "t", [0] * 30, 100_000)
    with Wire(broker.bootstrap, seconds=20) as wire:
        wire.socket.sendall(fetch("t", 4, min_bytes=1_000_000))
        assert skip_frame(wire) > 100_000
