"""MQTT clients, refused logins, users and ACLs on the page."""

import base64
import contextlib

import pytest

from support import Broker, free_port, wait_until
from support.activity import departures, sensor
from support.cluster import Cluster
from support.mqtt5_client import Client5
from support.mqtt_client import Client
from support.old_releases import old_binary
from support.page import get, request
from support.secure import PASSWORD, SecureMqtt, Site, secret_file, table

ADMINISTRATIVE_ACTION = 0x98
MARKUP = "<img id=planted src=x>"


def disconnect(broker, client_id):
    return request(broker.admin_port, f"/ui/actions/disconnect-client?name={client_id}", {})


def shows(broker, text, path, **parameters):
    wait_until(lambda: text in get(broker, path, **parameters).text, f"{text!r} on {path}")


@pytest.mark.default
def test_a_stalled_subscriber_is_found_by_its_backlog_and_disconnected(broker):
    idle = [Client(broker.mqtt_port, f"idle-{number:02}") for number in range(60)]
    stalled = Client5(broker.mqtt_port, "valve", receive_maximum=2, session_expiry=600)
    stalled.subscribe(1, ("commands/valve/#", 1))
    sensor(broker, "scada", [("commands/valve/open", str(number)) for number in range(12)]).close()
    shows(broker, "Backlog 10 unsent", "/ui/mqtt/client", id="valve")
    assert get(broker, "/ui/mqtt/client", id="valve").rows == [["commands/valve/#", "1"]]
    first = get(broker, "/ui/mqtt", order="backlog").rows[0]
    assert (first[0], first[-3:]) == ("valve", ["1", "10", "2"])
    found = get(broker, "/ui/mqtt", client=" IDLE-5").rows
    assert [row[0] for row in found] == [f"idle-5{digit}" for digit in range(10)]
    names, path = [], "/ui/mqtt?client=idle"
    while path:
        page = get(broker, path)
        names, path = names + [row[0] for row in page.rows], page.link("Next clients")
    assert names == [f"idle-{number:02}" for number in range(60)]

    for _ in range(2):
        stalled.message(acknowledge=False)
    assert disconnect(broker, "valve").status == 200
    assert stalled.ends_with() == ADMINISTRATIVE_ACTION
    shows(broker, "Backlog 12 unsent", "/ui/mqtt/client", id="valve")
    assert departures(broker)["valve"] == "disconnected by an operator"
    assert get(broker, "/ui/mqtt", client="valve").rows[0][-1] == "disconnected by an operator"
    assert "valve is not connected" in disconnect(broker, "valve").text
    assert "Last connection unknown" in get(broker, "/ui/mqtt/client", id="nobody").text
    assert request(broker.admin_port, "/ui/mqtt/client").status == 404
    for client in idle:
        client.close()


def test_refused_logins_have_names_and_only_the_right_user_disconnects(tmp_path):
    port = free_port()
    keys = {"name": "lan", "protocol": "admin", "listen": f"0.0.0.0:{port}"}
    with Site(tmp_path, tables=table("listener", keys | {"authentication": "none"})) as site:
        for name in ("ada", "pump"):
            site.add_user(name)
        site.allow("pump", "read", "--mqtt", "secret/#", "--mqtt", "open/#")
        site.cli("acl", "create", "--user", "*", "--deny", "write", "--topic", "billing")
        for _ in range(2):
            SecureMqtt(site, "pump", MARKUP, password="old").close()
        assert site.https("GET", "/", "intern", "guess") == 401
        wrong = "wrong user name or password"
        assert [row[:6] for row in get(site, "/ui/refused-logins").rows] == [
            ["intern", "", "127.0.0.1", "admin", wrong, "1"],
            ["pump", MARKUP, "127.0.0.1", "mqtt", wrong, "2"],
        ]
        found = get(site, "/ui/mqtt", client="pump")
        assert [row[1] for row in found.rows] == [MARKUP] and MARKUP not in found.body
        users = get(site, "/ui/users").rows
        assert [(row[0], row[2]) for row in users] == [
            ("ada", "ACLs"),
            ("pump", "ACLs"),
            ("root", "super user"),
        ]
        assert "SCRAM-SHA-256" in users[0][1]
        everybody = ["every user", "deny", "Write", "Topic", "billing", "any"]
        assert get(site, "/ui/acls", user="ada").rows == [everybody]
        assert get(site, "/ui/acls", filter="secret").rows == [
            ["pump", "allow", "Read", "MQTT filter", "secret/#", "any"]
        ]

        pump = SecureMqtt(site, "pump", "pump-1")
        pump.subscribe(1, ("secret/a", 1), ("open/a", 0))
        details, action = "/ui/mqtt/client?id=pump-1", "/ui/actions/disconnect-client?name=pump-1"
        for path in ("/ui/users", "/ui/acls", "/ui/refused-logins"):
            assert request(port, path).status == site.https("GET", path, "ada") == 403, path
        assert "intern" not in request(port, "/ui/mqtt").text
        assert request(port, details).rows == [] and request(port, action, {}).status == 403

        login = {"Authorization": "Basic " + base64.b64encode(f"ada:{PASSWORD}".encode()).decode()}

        def visit(path, form=None):
            return request(site.ports["admin"], path, form, login, site.context())

        site.allow("ada", "describe", "--cluster")
        site.allow("ada", "read", "--mqtt", "open/#")
        assert visit(details).rows == [["open/a", "0"]] and "Disconnect" not in visit(details).text
        assert visit(action, {}).status == 403
        site.allow("ada", "alter", "--cluster")
        assert "Disconnect" in visit(details).text and visit(action, {}).status == 200
        assert pump.ends_with() == ADMINISTRATIVE_ACTION
        site.audited(event="change", user="ada", detail="name=pump-1", result="200")


def test_any_node_finds_and_disconnects_a_client_and_lists_its_refusals(tmp_path):
    passwords = secret_file(tmp_path / "passwords", "")
    settings = {"shards": 2, "mqtt.password.file": str(passwords), "mqtt.anonymous": True}
    with Cluster(tmp_path, settings=settings) as cluster:
        for index, node in enumerate(cluster.nodes):
            other, name = cluster.others(node)[0], f"valve-{index}"
            Client(node.mqtt_port, f"pump-{index}", user="pump", password="old").close()
            client = Client5(node.mqtt_port, name)
            client.subscribe(1, ("commands/#", 1))
            assert get(other, "/ui/mqtt", client=name).rows[0][0] == name
            assert get(other, "/ui/mqtt/client", id=name).rows == [["commands/#", "1"]]
            assert get(other, "/ui/refused-logins").rows[0][:2] == ["pump", f"pump-{index}"]
            assert disconnect(other, name).status == 403
            assert other.admin("POST", f"/ui/actions/disconnect-client?name={name}", b"")[0] == 200
            assert client.ends_with() == ADMINISTRATIVE_ACTION


def test_clients_and_plots_are_shown_beside_nodes_of_the_last_release(tmp_path):
    cluster = Cluster(tmp_path)
    for node in cluster.nodes:
        node.program = old_binary()
    with cluster:
        cluster.create_topic("mqtt")
        sensor(cluster.nodes[0], "pump", [("pump", str(number)) for number in range(9)]).close()
        leaders = [cluster.leader(topic) for topic in ("__mqtt_sessions", "mqtt")]
        upgraded = next(node for node in cluster.nodes if node not in leaders)
        upgraded.stop()
        upgraded.program = None
        cluster.start(upgraded)
        with contextlib.closing(Client(leaders[0].mqtt_port, "valve")):
            shows(upgraded, "Unacknowledged valve", "/ui/mqtt", client="valve")
        shows(upgraded, "in 9 records", "/ui/records", topic="mqtt", field=".", range="hour")
        assert "pump" in leaders[0].cli("mqtt", "topics").stdout


def test_the_page_shows_usable_addresses_and_units_and_folds_internal_topics(tmp_path):
    port = free_port()
    keys = {"name": "plant", "protocol": "kafka", "listen": f"0.0.0.0:{port}"}
    keys |= {"authentication": "none", "advertise": f"gateway-7.example:{port}"}
    with Broker(tmp_path, tables=table("listener", keys)) as broker:
        # A new node is listed once its registration is committed.
        wait_until(lambda: get(broker, "/ui/cluster").rows, "the node's row")
        assert get(broker, "/ui/cluster").rows[0][3] == f"gateway-7.example:{port} plant"
        assert f":{port}" in get(broker, "/").text and "0.0.0.0" not in get(broker, "/").text
        broker.cli("topic", "create", "raw", "-c", "retention.ms=2592000000")
        assert ["retention.ms", "30 days", "this topic"] in get(
            broker, "/ui/topic", topic="raw"
        ).rows
        Client(broker.mqtt_port, "sensor", clean=False).close()
        shown, folded = get(broker, "/ui/topics").body.split('<details class="folded">')
        assert ">raw<" in shown and "__mqtt_sessions" not in shown and "__mqtt_sessions" in folded
