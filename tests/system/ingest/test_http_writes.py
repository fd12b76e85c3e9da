"""What HTTP clients write, as Kafka's consumers see it."""

import gzip
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from influxdb_client import InfluxDBClient, Point
from influxdb_client.client.write_api import SYNCHRONOUS
from influxdb_client.rest import ApiException
from kafka.partitioner import murmur2

from support import wait_until
from support.http_ingest import NDJSON, Http, listen
from support.kafka import Connection, Record, batch
from support.transforms import deploy_builtin, is_stored, read, texts

V2 = {"Content-Type": "application/vnd.kafka.json.v2+json"}
V2_BINARY = {"Content-Type": "application/vnd.kafka.binary.v2+json"}


def once(key):
    return {"Idempotency-Key": key}


def partition_of(key, count):
    return (murmur2(key) & 0x7FFFFFFF) % count


@pytest.mark.default
def test_every_format_is_committed_when_it_is_acknowledged(broker, client):
    reply = client.post("/topics/sensors?key=boiler", '{"temperature":21.5}')
    assert reply.json == {"topic": "sensors", "partition": 0, "offset": 0, "count": 1}
    zipped = gzip.compress(b"1\n[2]\n")
    chunks, headers = iter([zipped[:9], zipped[9:]]), {**NDJSON, "Content-Encoding": "gzip"}
    assert client.post("/topics/sensors", chunks, headers).json["count"] == 2
    reply = client.post("/topics/sensors", '{"records":[{"key":"k","value":1.10},{}]}', V2)
    assert [one["offset"] for one in reply.json["offsets"]] == [3, 4]
    binary = '{"records":[{"value":"AP8="}]}'
    assert client.post("/topics/sensors/partitions/0", binary, V2_BINARY).status == 200
    v3 = {"value": {"type": "STRING", "data": "é"}, "headers": [{"name": "h", "value": "eA=="}]}
    reply = client.post("/v3/clusters/any/topics/sensors/records", json.dumps(v3))
    assert (reply.json["offset"], reply.json["value"]) == (6, {"type": "STRING", "size": 2})
    assert client.post("/write?db=sensors", "cpu,host=a load=1 5\n").status == 204
    assert broker.metrics().total("sluice_http_records_total") == 8
    assert f"1 connection on {listen(broker)}" in broker.status_text()
    broker.kill()
    broker.start()
    records = read(broker, "sensors")
    assert [(one.key, one.value) for one in records] == [
        (b"boiler", b'{"temperature":21.5}'),
        (None, b"1"),
        (None, b"[2]"),
        (b'"k"', b"1.10"),
        (None, None),
        (None, b"\0\xff"),
        (None, "é".encode()),
        (b"cpu,host=a", b"cpu,host=a load=1 5"),
    ]
    assert list(records[6].headers) == [("h", b"x")]


@pytest.mark.parametrize("is_compressed", [False, True])
def test_influxdbs_client_writes_and_a_series_stays_in_its_partition(broker, is_compressed):
    broker.cli("topic", "create", "metrics", "--partitions", "3")
    points = [
        Point("my room").tag("id", f"a,{n % 7}").field("t", n / 2).field("s", 'x"\n\\').time(n, "s")
        for n in range(500)
    ]
    url = f"http://{listen(broker)}"
    with InfluxDBClient(url, "unused", org="any", enable_gzip=is_compressed) as influx:
        assert influx.ping()
        writer = influx.write_api(SYNCHRONOUS)
        writer.write("metrics", record=points)
        with pytest.raises(ApiException, match="line 2: expected a field"):
            writer.write("metrics", record=["# no point", "b"])
    stored = [(index, one) for index in range(3) for one in read(broker, "metrics", index)]
    lines = sorted(point.to_line_protocol() for point in points)
    assert sorted(one.value.decode() for _, one in stored) == lines
    assert len({one.key for _, one in stored}) == 7
    assert all(index == partition_of(one.key, 3) for index, one in stored)
    assert list(stored[0][1].headers) == [("precision", b"s")]


@pytest.mark.default
def test_a_retry_with_its_key_is_stored_once_also_after_a_crash(broker, client):
    with ThreadPoolExecutor(8) as pool:
        clients = [Http(listen(broker)) for _ in range(8)]
        replies = list(pool.map(lambda one: one.post("/topics/t", "a", once("d:5")), clients))
    assert {(one.status, one.json["offset"]) for one in replies} == {(200, 0)}
    assert sum("Idempotent-Replayed" in one.headers for one in replies) == 7
    first = client.post("/topics/t", "1\n2", {**NDJSON, **once("d:9")})
    broker.kill()
    broker.start()
    client = Http(listen(broker))
    assert client.post("/topics/t", "1\n2", {**NDJSON, **once("d:9")}).json == first.json
    stale = client.post("/topics/t", "b", once("d:1"))
    assert stale.status == 409 and "counter 9" in stale.json["message"]
    assert [client.post("/topics/t", "c", once("4f1c")).json["offset"] for _ in "12"] == [3, 3]
    assert texts(read(broker, "t")) == ["a", "1", "2", "c"]


@pytest.mark.parametrize("is_transformed", [False, True])
def test_a_used_key_succeeds_only_with_the_same_reading(broker, is_transformed):
    def post(value, second=0):
        time = f"2026-05-01T14:30:0{second}Z"
        record = {"value": {"data": {"ssn": 7, "bar": value}}, "timestamp": time}
        path = "/v3/clusters/any/topics/t/records"
        return Http(listen(broker)).post(path, json.dumps(record), once("boiler:1")).status

    broker.cli("topic", "create", "t")
    if is_transformed:
        deploy_builtin(broker, "private", "redact", "--var FIELDS=ssn -i t --on ingest")
    assert post(21) == 200
    broker.kill()
    broker.start()
    assert [post(22), post(21, second=1), post(21)] == [409, 409, 200]
    assert len(read(broker, "t")) == 1
    # Without the stored record, nothing shows that a request is a retry.
    partitions = [{"partition_index": 0, "offset": 1}]
    with Connection(broker.bootstrap) as kafka:
        topics = [{"name": "t", "partitions": partitions}]
        kafka.ask("DeleteRecords", 1, topics=topics, timeout_ms=60_000)
    assert post(22) == 409


@pytest.mark.parametrize("count, status", [(2, 200), (3, 409), (4, 200)])
def test_a_retry_skips_no_record_after_partitions_were_added(broker, client, count, status):
    broker.cli("topic", "create", "t", "--partitions", "2", "--config", "cleanup.policy=compact")
    # Partition 1 refuses its batch, because a record has no key.
    records = [{"key": n, "value": n} for n in range(30)] + [{"partition": 1, "value": 30}]
    body = json.dumps({"records": records})
    assert client.post("/topics/t", body, V2 | once("d:1")).status == 422
    assert read(broker, "t", 0)
    broker.cli("topic", "alter", "t", "--config", "cleanup.policy=delete")
    if count > 2:
        broker.cli("topic", "alter", "t", "--partitions", str(count))
    reply = client.post("/topics/t", body, V2 | once("d:1"))
    if reply.status == 409:
        assert client.post("/topics/t", body, V2 | once("d:2")).status == 200
    stored = [int(one.value) for index in range(count) for one in read(broker, "t", index)]
    assert set(stored) == set(range(31)) and reply.status == status
    assert count > 2 or len(stored) == 31


def test_one_time_keys_displace_no_kafka_producer(broker):
    broker.stop()
    broker.settings.update({"shards": 1, "memory": "48Mi"})
    broker.start()
    broker.cli("topic", "create", "t")
    first = batch([Record(None, b"kafka", 1)], producer=(7, 0, 0))
    with Connection(broker.bootstrap) as kafka:
        assert kafka.produce("t", 0, first) == 0

    def send(number):
        client = Http(listen(broker))
        return {client.post("/topics/t", "x", once(f"{number}-{n}")).status for n in range(250)}

    with ThreadPoolExecutor(20) as pool:
        assert set().union(*pool.map(send, range(20))) == {200}
    client = Http(listen(broker))
    assert "Idempotent-Replayed" not in client.post("/topics/t", "x", once("0-0")).headers
    assert "Idempotent-Replayed" in client.post("/topics/t", "x", once("0-249")).headers
    with Connection(broker.bootstrap) as kafka:
        assert kafka.produce("t", 0, first) == 0


def test_a_transform_on_ingest_sees_every_write(broker, client):
    broker.cli("topic", "create", "raw")
    deploy_builtin(broker, "private", "redact", "--var FIELDS=ssn -i raw --on ingest")
    for headers in ({}, once("d:1"), once("d:1")):
        assert client.post("/topics/raw", '{"ssn":"secret-value"}', headers).status == 200
    refused = client.post("/topics/raw", '{"ssn":"secret-value', once("d:2"))
    assert refused.status == 422 and "transform private" in refused.json["message"]
    assert client.post("/topics/raw", "{}", once("d:2")).json["offset"] == 2
    assert texts(read(broker, "raw")) == ['{"ssn":null}', '{"ssn":null}', "{}"]
    wait_until(lambda: "HTTP request" in broker.status_text(), "a warning")
    assert not is_stored(broker, "secret-value")


def test_the_rules_of_topics_hold(broker, client):
    assert client.post("/topics/new", "{", NDJSON).status == 400
    assert "new" not in broker.cli("topic", "list").stdout
    assert client.post("/topics/__consumer_offsets", "x").status == 403
    broker.cli("topic", "create", "small", "--partitions", "2", "--config", "max.message.bytes=200")
    assert client.post("/topics/small", "x" * 300).status == 413
    records = [{"partition": 0, "value": 1}, {"partition": 1, "value": "x" * 300}]
    assert client.post("/topics/small", json.dumps({"records": records}), V2).status == 413
    assert read(broker, "small") == []
    broker.cli("topic", "create", "table", "--config", "cleanup.policy=compact")
    assert client.post("/topics/table", "no key").status == 422
    broker.stop()
    broker.settings["auto.create.topics.enable"] = False
    broker.start()
    assert Http(listen(broker)).post("/topics/new", "x").json["error_code"] == 40401
