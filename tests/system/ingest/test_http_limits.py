"""Slow, oversized, truncated and malformed requests, at 130 MB."""

import gzip
import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support import Broker, free_port, loop_disk, wait_until
from support.http_ingest import EVENTS, Http, events, listen, raw, reply_on
from support.producers import produce
from support.transforms import read, texts

MIB = 1 << 20
POST = b"POST /topics/t HTTP/1.1\r\nHost: localhost\r\n"


@pytest.fixture
def hurried(tmp_path):
    """A gateway with one shard whose timeouts are a tenth."""
    broker = Broker(tmp_path, {"schemas.listen": f"127.0.0.1:{free_port()}"})
    listen(broker)
    broker.start(variables={"SLUICE_TEST_TIMEOUT_DIVISOR": "10"})
    broker.cli("topic", "create", "t")
    yield broker
    broker.__exit__()


@pytest.mark.default
def test_a_bad_request_gets_its_cause_and_stores_nothing(broker, client):
    assert client.post("/topics/t", "first", {"Cookie": "x" * 30_000}).status == 200
    for data, status, cause in [
        (b"\x16\x03\x01 not HTTP\r\n\r\n", 400, "HTTP/1"),
        (POST + b"Cookie: " + b"x" * 40_000 + b"\r\n\r\n", 431, "32768 bytes"),
        (POST + b"Content-Len", 400, "not a complete"),
        (POST + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nxx", 400, "content-length"),
        (POST + b"Content-Length: 9\r\n\r\nshort", 400, "incomplete"),
        (POST + b"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n", 400, "incomplete"),
        (POST + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n", 400, "chunk size"),
        (POST + b"Content-Length: 99999999999\r\n\r\n", 413, "1048576 bytes"),
        (POST + b"\r\n21.5", 411, "Content-Length"),
        (POST + b"Content-Encoding: br\r\n\r\n", 415, "gzip"),
        (POST + b"Origin: https://other.example\r\n\r\n", 403, "other web sites"),
        (b"GET /ping HTTP/1.1\r\nHost: a.example\r\nUser-Agent: Mozilla/5\r\n\r\n", 403, "DNS"),
    ]:
        with raw(listen(broker), data) as connection:
            connection.shutdown(socket.SHUT_WR)
            reply = reply_on(connection)
        assert reply.status == status and cause in reply.json["message"], data[:99]
    # This client sends all of its body before it reads.
    assert client.post("/topics/t", b"x" * 4 * MIB).status == 413
    assert client.post("/topics/t", iter([b"x" * MIB] * 2)).status == 413
    bomb = gzip.compress(b"x" * 2 * MIB)
    assert client.post("/topics/t", bomb, {"Content-Encoding": "gzip"}).status == 413
    assert texts(read(broker, "t")) == ["first"]


def test_pipelined_requests_keep_their_order_and_a_refusal_keeps_the_connection(broker):
    good = [POST + b"Content-Length: 3\r\n\r\n%03d" % number for number in range(300)]
    bad = POST.replace(b"/t ", b"/t?partiton=1 ") + b"Content-Length: 1\r\n\r\nx"
    with raw(listen(broker), bad + b"".join(good)) as connection:
        connection.shutdown(socket.SHUT_WR)
        assert connection.makefile("rb").read().count(b"HTTP/1.1 200") == 300
    assert texts(read(broker, "t")) == [f"{number:03}" for number in range(300)]
    with raw(listen(broker), POST + b"Content-Length: 1\r\nExpect: 100-continue\r\n\r\n") as asking:
        assert asking.recv(99).startswith(b"HTTP/1.1 100")
        asking.sendall(b"x")
        assert reply_on(asking).status == 200


def test_slow_requests_get_408_on_both_kinds_of_listener(hurried):
    slow = [
        raw(address, data)
        for address in (listen(hurried), hurried.settings["schemas.listen"])
        for data in (POST, POST + b"Content-Length: 2\r\n\r\nx")
    ]
    assert [reply_on(one).status for one in slow] == [408] * 4


def test_a_body_on_a_slow_link_may_take_longer_than_the_timeout(hurried):
    def slowly():
        for _ in range(10):
            time.sleep(1)
            yield b"x" * 70_000

    assert Http(listen(hurried)).post("/topics/t", slowly()).status == 200


def test_a_hundred_event_streams_get_a_record(hurried):
    clients = [Http(listen(hurried)) for _ in range(100)]
    streams = [client.open("/topics/t/partitions/0/records", EVENTS) for client in clients]
    assert Http(listen(hurried)).post("/topics/t", "7").status == 200
    assert [next(events(stream))["data"]["value"] for stream in streams] == [7] * 100


def test_idle_connections_of_browsers_do_not_fill_the_admin_listener(broker):
    clients = [Http(broker.admin_address) for _ in range(30)]
    assert {client.get("/cluster").status for client in clients} == {200}
    assert broker.metrics().total("sluice_limit_reached_total", limit="admin_connections") == 0


def test_stalled_uploads_keep_out_neither_sensors_nor_kafka(hurried):
    head = POST + b"Content-Length: 1000000\r\n\r\n"
    stalled = [raw(listen(hurried), head + b"x" * 20_000) for _ in range(200)]
    assert Http(listen(hurried)).post("/topics/t", "small").status == 200
    produce(hurried, "t", ["x" * 900_000])
    assert reply_on(stalled[0]).status == 408
    for one in stalled:
        one.close()
    wait_until(lambda: hurried.metrics().total("sluice_http_connections") <= 1, "their end")
    assert len(read(hurried, "t")) == 2


def test_a_crowd_of_large_requests_stays_within_the_memory(broker):
    body = os.urandom(1_000_000)
    with ThreadPoolExecutor(200) as pool:
        replies = pool.map(lambda _: Http(listen(broker)).post("/topics/t", body), range(200))
        assert {one.status for one in replies} == {200}
    status = Path(f"/proc/{broker.process.pid}/status").read_text()
    assert int(status.split("VmHWM:")[1].split()[0]) * 1024 < 130_000_000


def test_a_client_that_does_not_read_is_closed(hurried):
    produce(hurried, "t", ["x" * 900_000])
    request = b"GET /topics/t/partitions/0/records HTTP/1.1\r\n\r\n"
    with raw(listen(hurried), request * 50):
        wait_until(lambda: "does not read" in hurried.log(), "the warning")
    wait_until(lambda: hurried.metrics().total("sluice_http_connections") == 0, "its end")
    assert hurried.metrics().total("sluice_memory_budget_used_bytes", budget="responses") == 0


def test_connections_above_the_limit_are_refused_and_reported(broker):
    broker.stop()
    broker.settings["http.connections.max"] = 2
    broker.start()
    clients = [Http(listen(broker)) for _ in range(3)]
    assert [one.get("/ping").status for one in clients[:2]] == [204, 204]
    with pytest.raises(ConnectionError):
        clients[2].get("/ping")
    wait_until(lambda: "too many HTTP connections" in broker.status_text(), "the warning")


def test_a_write_to_the_registrys_topic_is_not_to_be_retried(hurried):
    reply = Http(listen(hurried)).post("/topics/_schemas", "x")
    assert reply.status == 403 and "schema registry" in reply.json["message"]


def test_a_full_disk_gives_503_until_there_is_space(tmp_path):
    if reason := loop_disk.why_not():
        pytest.skip(reason)
    disk = loop_disk.LoopDisk(tmp_path, 128)
    try:
        broker = Broker(tmp_path, {"data.dir": str(disk.mount / "data")})
        client, ballast = Http(listen(broker)), disk.mount / "ballast"
        with ballast.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, 50 * MIB)

        # Packing would shrink a compressible value, and the disk would never fill.
        value = os.urandom(900_000)

        def post(counter):
            return client.post("/topics/t", value, {"Idempotency-Key": f"d:{counter}"})

        with broker:
            counter = next(one for one in range(200) if post(one).status != 200)
            assert post(counter).status == 503 and "disk" in post(counter).json["message"]
            ballast.unlink()
            wait_until(lambda: post(counter).status == 200, "space")
            assert post(counter).json["offset"] == counter
    finally:
        disk.remove()
