"""Reads by offset, and server-sent events."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer

from support import wait_until
from support.http_ingest import EVENTS, Http, events, listen
from support.kafka import Connection, Record, batch
from support.producers import produce

RECORDS = "/topics/t/partitions/0/records"
BINARY = {"Accept": "application/vnd.kafka.binary.v2+json"}
GZIP = 1


@pytest.mark.default
def test_records_are_read_by_offset_and_as_events(broker, client):
    assert client.get(RECORDS).json["error_code"] == 40401
    broker.cli("topic", "create", "t")
    live = events(Http(listen(broker)).open(RECORDS, EVENTS))
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(Http(listen(broker)).get, f"{RECORDS}?offset=0&timeout=50000")
        produce(broker, "t", ['{"a":\n1}', "text"], key=b"k")
        assert [one["value"] for one in waiting.result().json] == [{"a": 1}, "text"]
    assert [next(live)["id"] for _ in "12"] == ["0", "1"]
    page = client.get(f"{RECORDS}?offset=0&max_bytes=1", BINARY)
    assert [one["key"] for one in page.json] == ["aw=="]
    assert page.headers["Sluice-Next-Offset"] == "1"
    assert client.get(f"{RECORDS}?offset=2&timeout=10").json == []
    assert client.get(f"{RECORDS}?offset=3").status == 416
    resumed = events(Http(listen(broker)).open(RECORDS, {**EVENTS, "Last-Event-ID": "0"}))
    assert next(resumed)["data"]["value"] == "text"
    broker.cli("topic", "delete", "t")
    assert [(one["event"], one["data"]["error_code"]) for one in live] == [("error", 40401)]


def test_a_backlog_of_large_and_compressed_batches_arrives_whole(broker, client):
    broker.cli("topic", "create", "t")
    with Connection(broker.bootstrap) as kafka:
        for _ in range(8):
            kafka.produce("t", 0, batch([Record(None, os.urandom(900_000), 1)]))
            kafka.produce("t", 0, batch([Record(None, b"x" * 500, 1)] * 1000, GZIP))
    stream = events(client.open(f"{RECORDS}?offset=earliest", EVENTS))
    assert [int(next(stream)["id"]) for _ in range(8008)] == list(range(8008))
    broker.stop()
    assert list(stream) == []


def test_streams_are_bounded_and_end_with_their_clients(broker):
    broker.cli("topic", "create", "t")
    clients = [Http(listen(broker)) for _ in range(300)]
    responses = [one.open(RECORDS, EVENTS) for one in clients]
    streams = int(broker.metrics().total("sluice_http_event_streams"))
    assert 180 <= streams <= 220, "the manual says about 200"
    assert sorted(one.status for one in responses) == [200] * streams + [503] * (300 - streams)
    for client, response in zip(clients, responses, strict=True):
        response.close()
        client.connection.close()
    wait_until(lambda: broker.metrics().total("sluice_http_connections") == 0, "their end")
    assert broker.metrics().total("sluice_http_event_streams") == 0


def test_records_of_open_and_aborted_transactions_never_appear(broker, client):
    broker.cli("topic", "create", "t")
    stream = events(Http(listen(broker)).open(RECORDS, EVENTS))
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "one"})
    producer.init_transactions()
    producer.begin_transaction()
    for _ in range(3):
        producer.produce("t", b"aborted")
        producer.flush()
    assert client.post("/topics/t", "plain").json["offset"] == 3
    assert client.get(RECORDS).json == []
    producer.abort_transaction()
    producer.begin_transaction()
    producer.produce("t", b"committed")
    producer.commit_transaction()
    assert [next(stream)["data"]["value"] for _ in "12"] == ["plain", "committed"]
    assert [one["value"] for one in client.get(RECORDS).json] == ["plain", "committed"]
    assert [one["value"] for one in client.get(f"{RECORDS}?max_bytes=1").json] == ["plain"]
