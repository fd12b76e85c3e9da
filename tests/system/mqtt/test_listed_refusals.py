"""A message that is acknowledged and not stored is in the loss list."""

import pytest

from support import Broker, free_port, wait_until
from support.cluster import Cluster
from support.losses import entries, wait_for_entries
from support.mqtt_client import PUBACK, Client
from support.old_releases import HELD_BACK, old_binary
from support.producers import publish
from support.secure import PASSWORD, SecureMqtt, Site, table


def counts(broker):
    rows = broker.admin_json("/losses")["losses"]
    refusals = [row for row in rows if row["topic"] is None]
    assert not any(row["warning"] for row in refusals)
    return {(row["reader_kind"], row["reader"], row["cause"]): row["records"] for row in refusals}


def send(client, topic, payload=b"1"):
    client.publish(topic, payload, qos=1, packet_id=1)
    client.expect(PUBACK, 1)


@pytest.mark.default
def test_a_user_without_rights_keeps_its_message_and_other_refusals_are_counted(tmp_path):
    broker, port = Site(tmp_path, {"shards": 2, "mqtt.packet.max.bytes": 10_000}), free_port()
    keys = {"name": "plant", "protocol": "mqtt", "listen": f"127.0.0.1:{port}"}
    broker.tables += table("listener", keys | {"authentication": "sasl"})
    with broker:
        broker.add_user("pump")
        pump = Client(port, "pump", user="pump", password=PASSWORD)
        pump.publish("plant/a", b"1", qos=1, packet_id=1)
        assert (pump.ends(60), counts(broker)) == ([], {})
        broker.cli("acl", "create", "--user", "pump", "--allow", "write", "--mqtt", "plant/#")
        pump = Client(port, "pump", user="pump", password=PASSWORD)
        for topic in ("office/a", "office/b", "$SYS/a", "plant/a"):
            send(pump, topic)
        send(pump, "plant/a", bytes(20_000))
        # These clients are promised nothing.
        pump.publish("office/a", b"1")
        pump.publish("plant/a", bytes(20_000))
        modern = SecureMqtt(broker, "pump", "modern")
        for topic in ("office/a", "$SYS/a"):
            modern.publish(topic, b"1", qos=1, packet_id=1)
            assert modern.receive()[0] == PUBACK
        send(pump, "plant/a")
        causes = {"denied": 2, "invalid": 1, "too_large": 1}
        expected = {("mqtt_user", "pump", cause): count for cause, count in causes.items()}
        assert counts(broker) == expected
        broker.stop()
        broker.start()
        assert counts(broker) == expected
        assert "not stored" in broker.cli("losses").stdout


def test_what_a_transform_rejects_of_clients_and_bridges_is_counted(tmp_path):
    with Broker(tmp_path / "cloud") as cloud:
        bridge = {"name": "down", "address": f"127.0.0.1:{cloud.mqtt_port}", "filters": ["a"]}
        redact = {"name": "r", "builtin": "redact", "var.FIELDS": "x", "input.topic": "mqtt"}
        tables = table("mqtt.bridge", bridge) + table("transform", redact | {"on": "ingest"})
        with Broker(tmp_path / "gateway", {"mqtt.packet.max.bytes": 10_000}, tables) as gateway:
            wait_until(lambda: "running" in str(gateway.admin_json("/mqtt")), "the bridge")
            publish(cloud.mqtt_port, [("a", b"x=1"), ("a", b"{}"), ("a", bytes(20_000))])
            publish(gateway.mqtt_port, [("b", b"x=1"), ("b", b"{}")])
            expected = {
                ("incoming_bridge", "down", "rejected"): 1,
                ("incoming_bridge", "down", "too_large"): 1,
                ("mqtt_user", "", "rejected"): 1,
            }
            wait_until(lambda: counts(gateway) == expected, "the counts")


@pytest.mark.parametrize("user", ["ada", "bob"])
def test_commands_are_listed_only_if_another_user_erases_their_session(tmp_path, user):
    broker, file = Broker(tmp_path), tmp_path / "passwords"
    for name in ("ada", "bob"):
        broker.cli("mqtt", "password", file, name, stdin=PASSWORD + "\n")
    broker.settings |= {"mqtt.password.file": str(file), "mqtt.anonymous": True}
    with broker:
        publish(broker.mqtt_port, [("other", b"0")])
        valve = Client(broker.mqtt_port, "valve", clean=False, user="ada", password=PASSWORD)
        valve.subscribe(1, ("valve", 1))
        valve.disconnect()
        publish(broker.mqtt_port, [("valve", b"open")])
        assert Client(broker.mqtt_port, "valve", user=user, password=PASSWORD).code == 0
        if user == "bob":
            rows = wait_until(lambda: entries(broker), "the loss")
            assert {row[2:6] for row in rows} == {(1, "mqtt_session", "valve", "forgotten")}
        else:
            assert entries(broker) == set()


def test_a_node_of_the_last_release_still_reads_the_other_entries(tmp_path):
    cluster = Cluster(tmp_path, settings=HELD_BACK)
    keys = {"name": "hq", "bootstrap": f"127.0.0.1:{free_port()}", "topics": ["t"]}
    for node in cluster.nodes:
        node.tables += table("mirror", keys | {"site": "a", "target": "t", "headers": "text"})
    new, old = cluster.nodes[:2], cluster.nodes[2]
    old.program = old_binary()
    with cluster:
        cluster.create_topic("t")
        cluster.cli("produce", "t", stdin="lost\n")
        old.stop()
        wait_until(lambda: Client(new[0].mqtt_port).code == 0, "an MQTT home")
        publish(new[0].mqtt_port, [("$SYS/a", b"1")])
        wait_until(lambda: cluster.leader("t", among=new), "a leader")
        new[0].cli("topic", "trim", "t", "--offset", "1")
        for node in new:
            wait_until(lambda at=node: counts(at) == {("mqtt_user", "", "invalid"): 1}, "the count")
        old.start()
        wait_for_entries(old, ("t", 0, 0, "mirror", "hq", "trim", "lost"))
