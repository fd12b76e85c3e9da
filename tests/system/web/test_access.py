"""Who sees what on the page, and who may act."""

import base64
import contextlib

import pytest

from support import Broker, free_port
from support.mqtt_client import PUBACK, Client
from support.page import SECTIONS, commit, get, request
from support.producers import produce
from support.secure import PASSWORD, Site, table
from support.transforms import read

RECORD_PAGES = ["/ui/records?topic=raw", "/ui/record?topic=raw&partition=0&offset=0"]
RECORD_PAGES.append("/ui/records.csv?topic=raw")
ACTIONS = ["produce", "disconnect-client", "delete-retained", "doctor", "retry-mirror"] + [
    f"{verb}-{noun}" for verb in ("pause", "resume") for noun in ("mirror", "transform")
]


def fill(broker):
    """Records and retained messages whose contents all have the word `secret`."""
    broker.cli("topic", "create", "raw")
    produce(broker, "raw", ["secret value"], key=b"secret key")
    with contextlib.closing(Client(broker.mqtt_port, "sensor")) as client:
        for topic in ("a/secret", "b/secret"):
            client.publish(topic, b"secret payload", qos=1, packet_id=1, retain=True)
            client.expect(PUBACK, 1)


@pytest.mark.default
def test_an_open_listener_and_other_sites_get_no_records_and_no_actions(tmp_path):
    port = free_port()
    keys = {"name": "lan", "protocol": "admin", "listen": f"0.0.0.0:{port}"}
    with Broker(tmp_path, tables=table("listener", keys | {"authentication": "none"})) as broker:
        fill(broker)
        for path in [*RECORD_PAGES, "/ui/mqtt", "/ui/mqtt/topics", "/mqtt/topics"]:
            assert "secret" in get(broker, path).body
            refused = request(port, path)
            assert "secret" not in refused.body and "without a login" in refused.text, path
        assert request(port, "/transforms/any/logs").status == 403
        assert "checking" not in request(port, "/ui/doctor").text.lower()
        assert request(port, "/ui/topics").rows[1][0] == "raw"
        for action in ACTIONS:
            assert request(port, f"/ui/actions/{action}?topic=raw&name=x", {}).status == 403

        action, rebound = "/ui/actions/produce?topic=raw", {"Host": "rebound.example"}
        for headers in [
            {"Origin": "http://other.example"},
            {"Sec-Fetch-Site": "same-site"},
            rebound | {"Origin": "http://rebound.example"},
        ]:
            assert request(broker.admin_port, action, {}, headers).status == 403, headers
        for path in ["/", *RECORD_PAGES, "/transforms/any/logs"]:
            assert request(broker.admin_port, path, headers=rebound).status == 403, path
        browser = rebound | {"Accept-Language": "en"}
        for path, for_browsers in [("/config", 403), ("/mqtt", 403), ("/metrics", 200)]:
            assert request(broker.admin_port, path, headers=browser).status == for_browsers, path
            assert request(broker.admin_port, path, headers=rebound).status == 200, path
        assert len(read(broker, "raw")) == 1
        assert "default-src 'none'" in get(broker, "/").headers["Content-Security-Policy"]


def test_logins_and_acls_hold_on_every_page(tmp_path):
    with Site(tmp_path) as site:
        site.add_user("ada")
        fill(site)
        commit(site.bootstrap, "historian", "raw", 0)
        login = {"Authorization": "Basic " + base64.b64encode(f"ada:{PASSWORD}".encode()).decode()}

        def visit(path, form=None, headers=login):
            return request(site.ports["admin"], path, form, headers, site.context())

        for path in [*SECTIONS, *RECORD_PAGES, "/ui/live.js"]:
            assert (visit(path, headers={}).status, visit(path).status) == (401, 403), path

        site.allow("ada", "describe", "--cluster")
        assert str(site.data_dir) in get(site, "/").text
        assert visit("/").status == 200 and str(site.data_dir) not in visit("/").text
        assert visit("/ui/topics").rows == visit("/ui/groups").rows == []
        assert "secret" not in visit("/ui/mqtt").text
        for path in [*RECORD_PAGES, "/ui/topic?topic=raw", "/ui/group?group=historian"]:
            assert visit(path).status == 403, path
        assert visit("/ui/doctor").status == 403

        site.allow("ada", "describe", "--topic", "*", "--group", "historian")
        assert visit("/ui/groups").rows[0][:2] == ["historian", "1"]
        assert "retention.ms" not in visit("/ui/topic?topic=raw").text
        assert not any("secret" in visit(path).body for path in RECORD_PAGES)

        site.allow("ada", "read", "--topic", "*", "--mqtt", "a/#")
        assert all("secret value" in visit(path).body for path in RECORD_PAGES)
        assert "secret" not in visit("/ui/records?topic=__mqtt_retained").body
        assert [row[0] for row in visit("/ui/mqtt").rows if "secret" in row[0]] == ["a/secret"]

        action = "/ui/actions/produce?topic=raw"
        assert "Alter on Cluster" in visit(action, {}).body
        site.allow("ada", "alter", "--cluster")
        assert "Write on Topic:raw" in visit(action, {}).body
        site.allow("ada", "write", "--topic", "raw")
        assert visit(action, {"value": "test"}).status == 200
        assert len(read(site, "raw")) == 2
        site.audited(event="change", user="ada", detail="topic=raw", result="200")

        action = "/ui/actions/delete-retained?name=a/secret"
        assert "delete-retained" not in visit("/ui/mqtt").body
        assert "Write on Mqtt:a/secret" in visit(action, {}).body
        site.allow("ada", "write", "--mqtt", "a/#")
        assert "delete-retained" in visit("/ui/mqtt").body
        assert visit(action, {}).status == 200
        site.audited(event="change", user="ada", detail="name=a/secret", result="200")
        assert "of 1 MQTT topic" in visit("/").text
