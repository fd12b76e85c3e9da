"""Requests in the shape and size that common clients send by default."""

import gzip
import json
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from influxdb_client import InfluxDBClient

from support import wait_until
from support.http_ingest import NDJSON, Http, listen, raw
from support.transforms import read, texts

GZIP = {"Content-Encoding": "gzip"}


def wide_lines(count):
    """Each has 45 fields and about 1,250 bytes."""
    chance = random.Random(count)
    fields = (
        ",".join(f"holding_register_{n:02}={chance.uniform(0, 999):.3f}" for n in range(45))
        for _ in range(count)
    )
    return [f"plc,line=7 {one} {stamp}" for stamp, one in enumerate(fields)]


@pytest.mark.default
def test_a_batch_above_the_topics_limit_is_stored_in_order_and_once(broker, client):
    lines = wide_lines(1000)
    body, key = "\n".join(lines).encode(), {"Idempotency-Key": "telegraf:1"}
    assert client.post("/write?db=t", iter([gzip.compress(body, 1)]), GZIP | key).status == 204
    broker.kill()
    broker.start()
    again = Http(listen(broker)).post("/api/v2/write?bucket=t/autogen", body, key)
    assert again.headers["Idempotent-Replayed"] == "true"
    assert texts(read(broker, "t")) == lines


@pytest.mark.default
def test_webhooks_health_checks_and_a_bad_line(broker, client):
    assert client.post("/topics/t?event=up&token=secret", "{}").status == 200
    assert client.post("/topics/t?Key=a", "{}").status == 400
    reply = client.post("/write?db=t", "a v=1\nb v=NaN\nc v=3")
    assert reply.status == 400 and reply.json["error"].startswith("partial write: line 2")
    records = read(broker, "t")
    assert texts(records) == ["{}", "a v=1", "c v=3"]
    assert list(records[0].headers) == [("event", b"up")]
    assert client.post("/query", "q=CREATE+DATABASE+%22t%22").status == 200
    assert client.get("/query?q=SELECT+1").status == 400
    with InfluxDBClient(f"http://{listen(broker)}", "unused") as influx:
        assert influx.ready().status == "ready" and client.get("/health").json["status"] == "pass"
        assert influx.version() == client.get("/ping?verbose=true").json["version"]


@pytest.mark.parametrize(
    "limit", [4000, 2500, 9000, pytest.param(1_000_000, marks=pytest.mark.default)]
)
def test_a_retry_that_is_cut_differently_skips_no_record(broker, client, limit):
    configs = ["-c", "max.message.bytes=4000", "-c", "cleanup.policy=compact"]
    broker.cli("topic", "create", "t", *configs)
    # The compacted topic refuses the part that has the record without a key.
    records = [{"key": None if n == 700 else n, "value": n} for n in range(1000)]
    body = json.dumps({"records": records})
    headers = {"Content-Type": "application/vnd.kafka.json.v2+json", "Idempotency-Key": "plc:7"}
    assert client.post("/topics/t", body, headers).status == 422
    before = texts(read(broker, "t"))
    assert before
    changes = ["--set", f"max.message.bytes={limit}", "--set", "cleanup.policy=delete"]
    broker.cli("topic", "alter", "t", *changes)
    assert client.post("/topics/t", body, headers).status == 200
    assert client.post("/topics/t", body, headers).headers["Idempotent-Replayed"] == "true"
    repeated = [] if limit == 4000 else before
    assert texts(read(broker, "t")) == repeated + [str(n) for n in range(1000)]
    assert client.post("/topics/t", "1", {"Idempotency-Key": "plc:6"}).status == 409


def test_a_fault_at_the_end_of_a_large_body_stores_nothing(broker, client):
    broker.cli("topic", "create", "t")
    lines = "".join(f"[{number}]\n" for number in range(25_000)).encode()
    assert "line 25001" in client.post("/topics/t", lines + b"{", NDJSON).json["message"]
    cut = gzip.compress("\n".join(wide_lines(3000)).encode(), 1)[:-9]
    assert client.post("/write?db=t", cut, GZIP).status == 400
    endless = gzip.compress(b"a v=1\n" + (b"#" * 999 + b"\n") * 34_000, 1)
    assert client.post("/write?db=t", endless, GZIP).status == 413
    reply = client.post("/topics/t", lines, NDJSON)
    assert (reply.json["offset"], reply.json["count"]) == (0, 25_000)


def test_large_envelopes_and_values(broker, client):
    envelope = json.dumps({"records": [{"value": line} for line in wide_lines(2000)]})
    v2 = {"Content-Type": "application/vnd.kafka.json.v2+json"}
    offsets = client.post("/topics/t", envelope, v2).json["offsets"]
    assert [one["offset"] for one in offsets] == list(range(2000))
    assert "max.message.bytes" in client.post("/topics/t", envelope).json["message"]
    broker.cli("topic", "alter", "t", "--set", "max.message.bytes=3000000")
    assert client.post("/topics/t", envelope).json["offset"] == 2000


@pytest.mark.parametrize("count, encoding", [(20_000, {}), (80_000, {}), (80_000, GZIP)])
def test_an_envelope_with_a_backlog_is_stored(broker, client, count, encoding):
    values = [{"log": f"pump {number}: the pressure is normal"} for number in range(count)]
    body = json.dumps({"records": [{"value": value} for value in values]}).encode()
    headers = {"Content-Type": "application/vnd.kafka.json.v2+json"} | encoding
    encode = gzip.compress if encoding else bytes
    assert client.post("/topics/t", encode(body[:-1]), headers).status == 400
    offsets = client.post("/topics/t", encode(body), headers).json["offsets"]
    assert [entry["offset"] for entry in offsets] == list(range(count))
    assert [json.loads(text) for text in texts(read(broker, "t"))] == values


@pytest.mark.default
def test_a_list_above_the_topics_limit_is_split_and_stored_once(broker, client):
    lines = wide_lines(2000)
    text, objects = "\n".join(lines), [{"log": line} for line in lines]
    as_text = {"Content-Type": "text/plain; charset=utf-8", "Idempotency-Key": "telegraf:1"}
    replies = [client.post("/topics/text", text, as_text) for _ in range(2)]
    pieces = texts(read(broker, "text"))
    assert [reply.json["count"] for reply in replies] == [len(pieces)] * 2
    assert "".join(pieces) == text and all(piece.startswith("plc,") for piece in pieces)
    as_json = {"Content-Type": "application/json"}
    refused = client.post("/topics/json", json.dumps(objects)[:-1], as_json)
    assert refused.status == 413 and "cannot be split" in refused.json["message"]
    body = gzip.compress(json.dumps(objects).encode(), 1)
    assert client.post("/topics/json", body, as_json | GZIP).status == 200
    assert [item for piece in texts(read(broker, "json")) for item in json.loads(piece)] == objects
    broker.cli("topic", "create", "whole", "-c", "max.message.bytes=3000000")
    assert client.post("/topics/whole", text, as_text).json["count"] == 1


def test_many_large_batches_at_once_stay_within_the_memory(broker):
    large = "\n".join(wide_lines(5000)).encode()
    usual = gzip.compress("\n".join(wide_lines(1000)).encode())

    def post(number):
        """Repeats only a request whose wait for memory has timed out, as on a busy machine."""
        while True:
            body, headers = (iter([usual]), GZIP) if number % 10 else (large, {})
            start = time.monotonic()
            try:
                status = Http(listen(broker)).post("/write?db=t", body, headers).status
            except ConnectionError:
                status = None
            if status not in (503, None) or time.monotonic() - start < 5:
                return status

    with ThreadPoolExecutor(60) as pool:
        assert set(pool.map(post, range(60))) == {204}
    assert broker.metrics().total("sluice_http_records_total") == 54 * 1000 + 6 * 5000
    status = Path(f"/proc/{broker.process.pid}/status").read_text()
    peak_bytes = int(status.split("VmHWM:")[1].split()[0]) * 1024
    print(f"peak resident memory: {peak_bytes / 1e6:.0f} MB")
    assert peak_bytes < 130_000_000


def test_ordinary_batches_are_stored_while_large_ones_wait_for_memory(broker, client):
    broker.cli("topic", "create", "t")
    usual, short = gzip.compress(b"cpu usage=1\n" * 1000), b"a v=1\n" * 1000
    head = b"POST /write?db=t HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9000000\r\n\r\n"
    with ExitStack() as stack:
        for _ in range(30):
            stack.enter_context(raw(listen(broker), head))
        for body, headers in [(usual, GZIP), (short, {})] * 5:
            assert client.post("/write?db=t", body, headers).status == 204
    assert len(read(broker, "t")) == 10_000


def test_only_browsers_must_use_a_local_name(broker):
    script = """const server = require("http").createServer((request, response) => {
        console.log(JSON.stringify(request.headers)); process.exit();
    }).listen(0, "127.0.0.1", () => fetch(`http://127.0.0.1:${server.address().port}`));"""
    node = json.loads(subprocess.check_output(["node", "-e", script]))
    powershell = {"user-agent": "Mozilla/5.0 (Windows NT; de-DE) WindowsPowerShell/5.1.19041"}
    page = {"origin": "http://gw.example", "accept-language": "*"}
    for headers, status in [
        (node, 200),
        (powershell, 200),
        (page | powershell, 403),
        (page | {"user-agent": "node"}, 403),
        (page | node | {"sec-fetch-site": "same-origin"}, 403),
    ]:
        named = headers | {"host": "gw.example"}
        assert Http(listen(broker), named).post("/topics/t", "1").status == status, headers
        named.pop("origin", None)
        assert Http(listen(broker), named).get("/topics/t/partitions/0/records").status == status
        assert Http(broker.admin_address, named).open("/cluster").status == status


def test_a_pressure_in_the_url_is_not_taken_for_a_password(broker, client):
    for query in ("t=21&p=1013.2", "t=21&u=ada&p=1234", "t=21&p=ada:1234"):
        assert client.post(f"/topics/weather?{query}", b"1").status == 200
    records = client.get("/topics/weather/partitions/0/records").json
    names = [[header["name"] for header in one["headers"]] for one in records]
    assert names == [["t", "p"], ["t"], ["t"]]


def test_telegraf_gets_no_error_that_it_would_repeat_for_ever(broker, client):
    telegraf = {"User-Agent": "Telegraf/1.37.2 Go/1.25.6", "Content-Type": "text/plain"}
    broker.cli("topic", "create", "table", "-c", "cleanup.policy=compact")
    broker.cli("topic", "create", "small", "-c", "max.message.bytes=1000")
    for path, body, status in [("/topics/small", "x" * 2000, 413), ("/topics/table", "x", 422)]:
        dropped = client.post(path, body, telegraf)
        assert (dropped.status, dropped.json["error_code"]) == (202, status)
        wait_until(lambda: "dropped" in broker.status_text(), "the verdict")
        assert client.post(path, body).status == status
    # Its InfluxDB outputs handle errors, and a wrong URL can be corrected.
    assert client.post("/write?db=small", f'a v="{"x" * 2000}"', telegraf).status == 413
    assert client.post("/topics/small?Key=a", "x", telegraf).status == 400


def test_a_refused_part_of_telegrafs_batch_does_not_drop_the_later_parts(broker, client):
    configs = ["-c", "max.message.bytes=4000", "-c", "cleanup.policy=compact"]
    broker.cli("topic", "create", "t", *configs)
    records = [{"key": n or None, "value": n} for n in range(1000)]
    headers = {"Content-Type": "application/vnd.kafka.json.v2+json", "User-Agent": "Telegraf/1.37"}
    assert client.post("/topics/t", json.dumps({"records": records}), headers).status == 202
    assert texts(read(broker, "t"))[-500:] == [str(n) for n in range(500, 1000)]
