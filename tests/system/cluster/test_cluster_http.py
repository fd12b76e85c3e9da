"""HTTP ingest through any node, and over failovers."""

import http.client
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import wait_until
from support.http_ingest import EVENTS, Http, events, listen
from support.transforms import texts

RECORDS = "/topics/t/partitions/0/records"


@pytest.fixture
def cluster(make_cluster):
    cluster = make_cluster(start=False)
    for node in cluster.nodes:
        listen(node)
    cluster.start()
    for node in cluster.nodes:
        wait_until(lambda node=node: node.admin_json("/cluster")["protocol_version"] >= 3, "3")
    return cluster


def test_any_node_writes_and_reads_and_a_retry_survives_a_failover(cluster):
    for number, node in enumerate(cluster.nodes):
        assert Http(listen(node)).post("/topics/t", str(number)).json["offset"] == number
    cluster.wait_until_in_sync("t")
    leader = cluster.leader("t")
    first, second = (Http(listen(node)) for node in cluster.others(leader))
    stream = events(Http(listen(cluster.others(leader)[0])).open(f"{RECORDS}?offset=3", EVENTS))
    key = {"Idempotency-Key": "d:7"}
    stored = first.post("/topics/t", "3", key)
    assert next(stream)["data"]["value"] == 3
    leader.kill()
    cluster.leader("t")
    assert second.post("/topics/t", "3", key).json == stored.json
    assert first.post("/topics/t", "4", {"Idempotency-Key": "d:6"}).status == 409
    assert second.post("/topics/t", "4").status == 200
    assert next(stream)["data"]["value"] == 4
    assert [one["value"] for one in first.get(RECORDS).json] == [0, 1, 2, 3, 4]


def test_without_a_majority_nothing_is_acknowledged(cluster):
    cluster.create_topic("t")
    survivor = cluster.others(cluster.leader("t"))[0]
    for node in cluster.others(survivor):
        node.kill()
    client = Http(listen(survivor))
    wait_until(lambda: client.post("/topics/t", "x").status == 503, "a refusal")
    refused = client.post("/topics/t", "x", {"Idempotency-Key": "d:1"})
    assert (refused.status, refused.headers["Retry-After"]) == (503, "1")
    assert client.get(RECORDS).status == 503


def test_devices_that_retry_store_each_reading_once_while_leaders_die_and_freeze(cluster):
    cluster.create_topic("t")
    is_over, counts = threading.Event(), [0] * 6

    def device(number):
        addresses = itertools.cycle([listen(node) for node in cluster.nodes])
        while not is_over.is_set():
            key = f"{number}:{counts[number]}"
            for attempt in itertools.count():
                client = Http(next(addresses))
                client.connection.timeout = 2
                try:
                    status = client.post("/topics/t", key, {"Idempotency-Key": key}).status
                except OSError, http.client.HTTPException:
                    status = 504
                assert status in (200, 503, 504) and attempt < 2000
                if status == 200:
                    break
                is_over.wait(0.02)
            counts[number] += 1

    def wait_for_progress():
        goal = max(counts) + 10
        wait_until(lambda: min(counts) >= goal, "progress")

    with ThreadPoolExecutor(len(counts)) as pool:
        devices = [pool.submit(device, number) for number in range(len(counts))]
        try:
            for freezes in (False, True, False):
                wait_for_progress()
                leader = cluster.leader("t")
                leader.pause() if freezes else leader.kill()
                cluster.leader("t", among=cluster.others(leader))
                leader.resume() if freezes else cluster.start(leader)
                cluster.wait_until_in_sync("t")
            wait_for_progress()
        finally:
            is_over.set()
    assert [one.result() for one in devices] == [None] * len(counts)
    stored = texts(cluster.read("t"))
    for number, count in enumerate(counts):
        own = [one for one in stored if one.startswith(f"{number}:")]
        assert own == [f"{number}:{counter}" for counter in range(count)]
