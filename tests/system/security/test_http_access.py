"""Logins, ACLs, quotas and the audit trail of HTTP ingest."""

import base64
from urllib.parse import quote

import pytest
from influxdb_client import InfluxDBClient
from influxdb_client.client.write_api import SYNCHRONOUS

from support import wait_until
from support.http_ingest import EVENTS, Http, events
from support.secure import PASSWORD, set_quota
from support.transforms import read, texts

RECORDS = "/topics/t/partitions/0/records"


def basic(user, password=PASSWORD):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def connect(site, user=None):
    return Http(site.address("http"), user and basic(user), site.context())


@pytest.mark.default
def test_a_request_needs_a_login_and_the_right_to_its_topic(site):
    anonymous = connect(site).post("/topics/t", "no")
    assert anonymous.status == 401 and "Basic" in anonymous.headers["WWW-Authenticate"]
    ada = connect(site, "ada")
    assert ada.post("/topics/t", "no").status == 403
    site.audited(event="denied", user="ada", listener="http", resource="Topic:t")
    site.allow("ada", "write", "--topic", "t")
    assert "create" in ada.post("/topics/t", "no").json["message"].lower()
    site.cli("topic", "create", "t")
    assert ada.post("/topics/t", "password", {"Idempotency-Key": "d:1"}).status == 200
    assert ada.get(RECORDS).status == 403
    # The same device of another user is another device.
    root = Http(site.address("http-mtls"), context=site.context("root"))
    assert root.post("/topics/t", "certificate", {"Idempotency-Key": "d:1"}).status == 200
    assert [one["value"] for one in root.get(RECORDS).json] == ["password", "certificate"]


def test_each_request_of_a_connection_has_its_own_user(site):
    site.add_user("root")
    proxy = connect(site)
    logins = [basic("root"), basic("ada"), basic("root"), basic("root", "wrong"), basic("root"), {}]
    statuses = [proxy.post("/topics/t", "x" * 100_000, one).status for one in logins]
    assert statuses == [200, 403, 200, 401, 200, 401]
    site.audited(event="login_failed", user="root", listener="http")
    url, token = f"https://{site.address('http')}", f"root:{PASSWORD}"
    with InfluxDBClient(url, token, org="any", ssl_ca_cert=str(site.authority)) as influx:
        influx.write_api(SYNCHRONOUS).write("metrics", record="cpu load=1")
    assert texts(read(site, "metrics")) == ["cpu load=1"]


def test_a_stream_ends_with_the_rights_of_its_user(site):
    site.cli("topic", "create", "t")
    site.allow("ada", "read", "--topic", "t")
    stream = events(connect(site, "ada").open(RECORDS, EVENTS))
    site.cli("acl", "create", "--user", "ada", "--deny", "read", "--topic", "t")
    assert [one["data"]["error_code"] for one in stream] == [403]
    idle = connect(site, "ada")
    assert idle.get("/ping").status == 204
    site.cli("user", "delete", "ada")
    assert idle.connection.sock.recv(1) == b""
    assert connect(site, "ada").get("/ping").status == 401


def test_a_client_above_its_quota_gets_429_until_it_has_paused(site):
    site.cli("topic", "create", "t")
    site.allow("ada", "write", "--topic", "t")
    set_quota(site, "producer_byte_rate", 100_000, user="ada")
    ada = connect(site, "ada")
    assert ada.post("/topics/t", "x" * 500_000).status == 200
    refused = ada.post("/topics/t", "early")
    assert refused.status == 429 and int(refused.headers["Retry-After"]) >= 1
    wait_until(lambda: ada.post("/topics/t", "late").status == 200, "the end of the pause")
    assert texts(read(site, "t"))[1:] == ["late"]


def test_influxdbs_logins_work_and_only_its_health_checks_need_none(site):
    site.cli("topic", "create", "t")
    site.allow("ada", "write", "--topic", "t")
    client = connect(site)
    assert [client.get(path).status for path in ("/ping", "/health", RECORDS)] == [204, 200, 401]
    for password, status in [(PASSWORD, 204), ("mistyped", 401)]:
        for query, headers in [
            (f"u=ada&p={quote(password)}", {}),
            ("org=ada", {"Authorization": f"Token {password}"}),
            ("", {"Authorization": f"Bearer ada:{password}"}),
        ]:
            assert client.post(f"/write?db=t&{query}", "a v=1", headers).status == status
            assert client.post("/write?db=t", "a v=1").status == 401
    assert len(read(site, "t")) == 3
    assert "mistyped" not in site.log() + str(site.audit())
