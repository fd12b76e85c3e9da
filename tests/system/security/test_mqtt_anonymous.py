"""Clients without a user name on a listener with ACLs."""

import pytest

from support import Broker, free_port, wait_until
from support.cluster import Cluster
from support.mqtt_client import PUBACK, Client
from support.secure import PASSWORD, table
from support.transforms import read, texts

ACLS = "topic public/#\nuser ada\ntopic read #\npattern write own/%u\npattern write id/%c\n"


def listen(broker, authentication):
    port = free_port()
    keys = {"name": authentication, "protocol": "mqtt", "listen": f"127.0.0.1:{port}"}
    broker.tables += table("listener", keys | {"authentication": authentication})
    return port


def grant(broker, directory):
    (directory / "acl").write_text(ACLS)
    broker.cli("acl", "import", directory / "acl")
    broker.cli("user", "create", "ada", stdin=PASSWORD + "\n")


def publish_and_vanish(port):
    client = Client(port, "c", will=("public/will", "will", 1, False))
    for topic in ("secret", "own/ANONYMOUS", "id/other", "id/c", "public/a"):
        client.publish(topic, topic, qos=1, packet_id=1)
        client.expect(PUBACK, 1)
    client.close()


@pytest.mark.default
def test_they_have_their_own_rights_and_cannot_lock_a_user_out(tmp_path):
    broker = Broker(tmp_path)
    port, strict = listen(broker, "sasl-or-anonymous"), listen(broker, "sasl")
    with broker:
        grant(broker, tmp_path)
        assert Client(strict).code == 5
        for name, code in [("ada", 4), ("ANONYMOUS", 4), ("", 0)]:
            assert Client(port, user=name, password="x").code == code
        assert (
            "without a name"
            in broker.cli("user", "create", "ANONYMOUS", stdin="x", check=False).stderr
        )
        Client(broker.mqtt_port, "local", clean=False).disconnect()
        publish_and_vanish(port)
        wait_until(lambda: "will" in texts(read(broker, "mqtt")), "the will")
        assert texts(read(broker, "mqtt")) == ["id/c", "public/a", "will"]
        assert Client(port, "local", clean=False).code == 5
        squatter = Client(port, "panel", clean=False)
        assert squatter.subscribe(1, ("public/#", 1), ("id/#", 1)) == [1, 0x80]
        owner = Client(port, "panel", clean=False, user="ada", password=PASSWORD)
        assert (owner.code, Client(port, "panel").code) == (0, 5)


def test_every_node_of_a_cluster_admits_them(tmp_path):
    cluster = Cluster(tmp_path)
    ports = [listen(node, "sasl-or-anonymous") for node in cluster.nodes]
    with cluster:
        grant(cluster, tmp_path)
        reader = Client(ports[0], user="ada", password=PASSWORD)
        reader.subscribe(1, ("#", 1))
        for port in ports:
            publish_and_vanish(port)
            assert [reader.message()[1] for _ in range(3)] == [b"id/c", b"public/a", b"will"]
