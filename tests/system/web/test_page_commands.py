"""The commands that do what the MQTT buttons of the page do."""

import contextlib
import json

import pytest

from support import Broker, run_sluice, wait_until
from support.cluster import Cluster
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, Client
from support.page import get
from support.secure import PASSWORD, SecureMqtt, Site, secret_file

ADMINISTRATIVE_ACTION = 0x98
ODD_NAME = "hall 2/tür&x=%41?"


def status(broker, *command):
    [row] = json.loads(broker.cli(*command, "--output", "json").stdout)
    return row["status"]


def retain(broker, *topics, **login):
    with contextlib.closing(Client(broker.mqtt_port, "publisher", **login)) as client:
        for topic in topics:
            client.publish(topic, "open" * 300, qos=1, packet_id=1, retain=True)
            client.expect(PUBACK, 1)


def retained_topics(broker):
    return [row[0] for row in get(broker, "/ui/mqtt").rows if "openopen" in " ".join(row)]


@pytest.mark.default
def test_each_command_says_what_it_did_on_a_site_with_a_password_file(tmp_path):
    passwords = secret_file(tmp_path / "passwords", "")
    run_sluice("mqtt", "password", passwords, "sensor", stdin=PASSWORD + "\n")
    login = {"user": "sensor", "password": PASSWORD}
    with (
        Broker(tmp_path, {"mqtt.password.file": str(passwords)}) as broker,
        contextlib.closing(Client(broker.mqtt_port, ODD_NAME, **login)),
    ):
        result = broker.cli("user", "disconnect", "sensor")
        assert "certificates only" in result.stdout and "sluice mqtt disconnect" in result.stderr
        assert status(broker, "mqtt", "disconnect", ODD_NAME) == "disconnected"
        wait_until(lambda: broker.admin_json("/mqtt")["connections"] == 0, "the disconnect")
        assert status(broker, "mqtt", "disconnect", ODD_NAME) == "not connected"

        retain(broker, ODD_NAME, "kept", **login)
        assert status(broker, "mqtt", "delete-retained", ODD_NAME) == "deleted"
        for topic in (ODD_NAME, "#"):
            result = broker.cli("mqtt", "delete-retained", topic, check=False)
            assert result.returncode == 1 and "no retained message" in result.stderr
        for path in ("/mqtt/clients/disconnect", "/mqtt/retained/delete"):
            assert broker.admin("POST", path)[0] == 400
            assert broker.admin("POST", f"{path}?name=kept", as_owner=False)[0] == 403
        assert retained_topics(broker) == ["kept"]


def test_the_commands_need_the_rights_of_the_buttons_and_are_audited(tmp_path):
    with Site(tmp_path) as site:
        site.add_user("ada")
        site.add_user("root")
        retain(site, "door")
        pump = SecureMqtt(site, "root", "pump")
        login = ["--admin", site.address("admin"), "--tls-ca", site.authority, "--username", "ada"]
        login += ["--password-file", site.password_file]

        def run(*command):
            return run_sluice("mqtt", *command, *login, check=False)

        site.allow("ada", "describe", "--cluster")
        for command in [("disconnect", "pump"), ("delete-retained", "door")]:
            assert "Alter on Cluster" in run(*command).stderr
        site.allow("ada", "alter", "--cluster")
        assert "disconnected" in run("disconnect", "pump").stdout
        assert pump.ends_with() == ADMINISTRATIVE_ACTION
        assert "Write on Mqtt:door" in run("delete-retained", "door").stderr
        assert retained_topics(site) == ["door"]
        site.allow("ada", "write", "--mqtt", "door")
        assert "deleted" in run("delete-retained", "door").stdout
        site.audited(event="denied", user="ada", resource="Mqtt:door")
        for name in ("pump", "door"):
            site.audited(event="change", user="ada", detail=f"name={name}", result="200")
        assert status(site, "user", "disconnect", "ada") == "logins ended"


def test_the_commands_work_at_every_node(tmp_path):
    with Cluster(tmp_path, settings={"shards": 2}) as cluster:
        retain(cluster.nodes[0], "0", "1", "2", "kept")
        for number, node in enumerate(cluster.nodes):
            client = Client5(cluster.others(node)[0].mqtt_port, "valve")
            assert status(node, "mqtt", "disconnect", "valve") == "disconnected"
            assert client.ends_with() == ADMINISTRATIVE_ACTION
            assert status(node, "mqtt", "delete-retained", number) == "deleted"
        for node in cluster.nodes:
            assert retained_topics(node) == ["kept"]
            assert "open" * 300 in get(node, "/ui/mqtt/retained", name="kept").text
