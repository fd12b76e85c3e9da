"""MQTT on three nodes: every listener works, and nothing is lost when a node fails."""

import functools
import itertools
import json
import resource
import socket
import struct
import time
from types import SimpleNamespace

import pytest

from support import PATIENCE_SECONDS, free_port, run_sluice, wait_until
from support.cluster_mirror import mirror_table, single_centre, wait_until_mirrored
from support.cluster_mqtt import SETTINGS, Sensors, connect, home, publish, stored
from support.kafka import Record, batch
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, PUBREC, Client, Closed, connect_packet, publish_packet
from support.secure import PASSWORD, SecureMqtt, Site, table

SESSION_TAKEN_OVER, BAD_PASSWORD, NOT_AUTHORIZED = 0x8E, 0x86, 0x87
WEBSOCKET_HANDSHAKE = (
    b"GET /mqtt HTTP/1.1\r\nHost: gateway\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Protocol: mqtt\r\n\r\n"
)


def receive_until(client, last):
    payloads = []
    while last not in payloads:
        payloads.append(client.message()[1])
    return payloads


@pytest.mark.default
def test_messages_sessions_and_retained_messages_survive_the_kill_of_each_node(make_cluster):
    cluster = make_cluster(settings=SETTINGS)
    away = connect(cluster.nodes[0], "away", clean=False)
    assert away.subscribe(1, ("orders/#", 1), ("$share/crew/jobs/#", 1)) == [1, 1]
    away.disconnect()
    survivors = list(cluster.nodes)
    with Sensors(cluster) as sensors:
        while survivors:
            # The home is killed first, so that it changes at least once.
            node = home(cluster) if home(cluster) in survivors else survivors[0]
            survivors.remove(node)
            mark = str(node).encode()
            sensors.wait_for_progress()
            publish(node, "state", mark, retain=True)
            publish(node, "orders/1", b"order " + mark)
            publish(node, "jobs/1", b"job " + mark)
            node.kill()
            sensors.wait_for_progress()

            first, second = cluster.others(node)
            late = connect(first)
            late.subscribe(1, ("state", 0))
            assert late.message()[:4] == ("state", mark, 0, True)
            back = connect(second, "away", clean=False)
            assert back.session_present
            missing = {b"order " + mark, b"job " + mark}
            while missing:
                missing.discard(back.message()[1])
            back.disconnect()
            cluster.heal()
    sensors.assert_stored()


@pytest.mark.parametrize(("qos", "shards"), [(1, 1), (2, 1), (2, 2)])
def test_kills_pauses_and_restarts_lose_and_reorder_nothing(make_cluster, seeded, qos, shards):
    cluster = make_cluster(settings={**SETTINGS, "shards": shards})
    with Sensors(cluster, qos, timeout=3) as sensors:
        for _ in range(12):
            sensors.wait_for_progress()
            node = seeded.choice([home(cluster), *cluster.nodes])
            time.sleep(seeded.random() * 0.1)
            seeded.choice([node.kill, node.pause, node.stop])()
            sensors.wait_for_progress()
            cluster.heal()
    sensors.assert_stored()


def test_nothing_is_acknowledged_or_refused_without_a_majority(make_cluster):
    cluster = make_cluster(settings=SETTINGS)
    publish(cluster.nodes[0], "events/0", "first")
    alone = home(cluster)
    client = Client5(alone.mqtt_port, "c")
    for node in cluster.others(alone):
        node.pause()
    client.publish("events/0", "second", 1, 1)
    assert PUBACK not in [kind for kind, _, _ in client.ends(PATIENCE_SECONDS)]
    wait_until(lambda: alone.admin_json("/mqtt")["home_node"] is None, "the home to step down")
    with pytest.raises(Closed):
        Client(alone.mqtt_port, "c")
    wait_until(lambda: "mqtt_no_home" in alone.log(), "the reason in the log")
    cluster.heal()
    publish(alone, "events/0", "third")


def test_take_over_wills_and_status_span_the_nodes(make_cluster):
    cluster = make_cluster(settings=SETTINGS)
    publish(cluster.nodes[0], "wills/none", "creates the topic")
    first, second = cluster.others(home(cluster))
    old = Client5(first.mqtt_port, "same")
    new = Client5(second.mqtt_port, "same")
    assert old.ends_with() == SESSION_TAKEN_OVER
    assert new.subscribe(1, ("wills/#", 1), ("large", 1)) == [1, 1]
    for node in cluster.nodes:
        shown = json.loads(node.cli("mqtt", "status", "--output", "json").stdout)
        assert shown["home_node"] == home(cluster).node_id
        summary = node.cli("status", check=False).stdout
        assert f"the home is node {shown['home_node']}" in summary
        clients = node.admin_json("/mqtt")["clients"]
        addresses = [one["address"] for one in clients if one["client_id"] == "same"]
        assert addresses == ["{}:{}".format(*new.socket.getsockname())]

    large = bytes(range(256)) * 3000
    publish(first, "large", large)
    assert new.message().payload == large
    connect(first, "polite", will=("wills/polite", "gone", 1, False)).disconnect()
    doomed = connect(first, "doomed", keep_alive=0, will=("wills/doomed", "gone", 1, False))
    first.pause()
    assert new.message().topic == "wills/doomed"
    first.resume()
    doomed.ends(PATIENCE_SECONDS)


def test_a_topic_without_a_replica_on_the_home_is_written_and_read(make_cluster):
    cluster = make_cluster(settings=SETTINGS)
    subscriber = connect(cluster.nodes[0], "reader")
    cluster.create_topic("events", 1, replicas=[cluster.others(home(cluster))[0].node_id])
    subscriber.subscribe(1, ("events/#", 1))
    with Sensors(cluster) as sensors:
        sensors.wait_for_progress()
    sensors.assert_stored()
    expected = [b"%d" % number for number in range(sensors.count)]
    assert receive_until(subscriber, expected[-1]) == expected


def test_passwords_certificates_and_acls_hold_on_every_node(make_cluster, tmp_path):
    tls = tmp_path / "tls"
    run_sluice("tls", "init", tls, "--client", "ada")
    cluster, sites = make_cluster(start=False), []
    for node in cluster.nodes:
        ports = {"mqtt": free_port(), "mqtt-mtls": free_port()}
        for name, authentication in (("mqtt", "sasl"), ("mqtt-mtls", "mtls")):
            keys = {"name": name, "protocol": "mqtt", "listen": f"{node.host}:{ports[name]}"}
            keys |= {"tls.certificate": tls / "gateway.pem", "tls.key": tls / "gateway.key"}
            keys |= {"tls.client.ca": tls / "ca.pem"} if authentication == "mtls" else {}
            node.tables += table("listener", {**keys, "authentication": authentication})
        site = SimpleNamespace(ports=ports, authority=tls / "ca.pem", tls=tls)
        site.certificate = functools.partial(Site.certificate, site)
        site.context = functools.partial(Site.context, site)
        sites.append(site)
    cluster.start()
    publish(cluster.nodes[0], "first", "elects a home")
    home(cluster).cli("user", "create", "ada", stdin=PASSWORD + "\n")
    home(cluster).cli("acl", "create", "--user", "ada", "--allow", "write", "--mqtt", "ada/#")
    for site in sites:
        assert SecureMqtt(site, "ada", password="wrong").code == BAD_PASSWORD
        for certified in (False, True):
            client = SecureMqtt(site, "ada", certified=certified)
            client.publish("ada/1", "mine", 1, 1)
            assert client.acknowledged(PUBACK, 1) == 0
            client.publish("bob/1", "not mine", 1, 2)
            assert client.acknowledged(PUBACK, 2) == NOT_AUTHORIZED
    assert len(stored(cluster, "mqtt")["ada/1"]) == 6
    stolen = [SecureMqtt(site, "ada", certified=True) for site in sites]
    run_sluice("tls", "revoke", tls, "--client", "ada")
    for client in stolen:
        client.ends(PATIENCE_SECONDS)


def test_the_home_refuses_the_clients_of_a_node_with_other_login_settings(make_cluster, tmp_path):
    cluster = make_cluster()
    publish(cluster.nodes[0], "first", "elects a home")
    strict, passwords = cluster.others(home(cluster))[0], tmp_path / "passwords"
    run_sluice("mqtt", "password", passwords, "ada", stdin=PASSWORD + "\n")
    strict.stop()
    strict.settings |= {"mqtt.password.file": str(passwords), "mqtt.anonymous": False}
    cluster.start()
    with pytest.raises(Closed):
        Client(strict.mqtt_port, "c", user="ada", password="wrong")
    wait_until(lambda: "mqtt_relayed_login" in home(cluster).log(), "the reason in the log")
    wait_until(lambda: reports_other_settings(cluster), "the report")


def reports_other_settings(cluster):
    problems = cluster.live()[0].admin_json("/cluster")["health"]["problems"]
    return any("the MQTT settings differ" in one for one in problems)


def test_a_bridge_with_other_filters_is_reported(make_cluster):
    cluster = make_cluster(start=False)
    bridge = {"name": "plant", "address": f"127.0.0.1:{free_port()}"}
    for node, pattern in zip(cluster.nodes, ("a/#", "a/#", "b/#"), strict=True):
        node.tables = table("mqtt.bridge", {**bridge, "filters": [pattern]})
    cluster.start()
    wait_until(lambda: reports_other_settings(cluster), "the report")


def test_a_websocket_client_works_on_every_node(make_cluster):
    cluster = make_cluster(settings=SETTINGS, start=False)
    ports = [free_port() for _ in cluster.nodes]
    for node, port in zip(cluster.nodes, ports, strict=True):
        node.settings["mqtt.websocket.listen"] = f"{node.host}:{port}"
    cluster.start()
    publish(cluster.nodes[0], "events/first", "elects a home")
    payload = bytes(range(256)) * 100
    for port in ports:
        with socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS) as client:
            client.sendall(WEBSOCKET_HANDSHAKE)
            incoming = client.makefile("rb")
            assert b" 101 " in incoming.readline()
            while incoming.readline().strip():
                pass
            for sent, expected in (
                (connect_packet("browser"), b"\x20\x02\x00\x00"),
                (publish_packet("events/socket", payload, 1, 7), b"\x40\x02\x00\x07"),
            ):
                # A binary frame with a mask of zeros.
                length = struct.pack(">BH", 126, len(sent)) if len(sent) > 125 else [len(sent)]
                client.sendall(bytes([0x82, 0x80 | length[0], *length[1:], 0, 0, 0, 0]) + sent)
                assert incoming.read(6) == b"\x82\x04" + expected
    assert stored(cluster)["events/socket"] == [payload] * 3


def test_a_bridge_runs_once_and_moves_with_the_home(make_cluster):
    plant = single_centre(make_cluster).nodes[0]
    cluster = make_cluster(settings=SETTINGS, start=False)
    bridge = {"name": "plant", "address": f"{plant.host}:{plant.mqtt_port}"}
    for node in cluster.nodes:
        node.tables = table("mqtt.bridge", {**bridge, "filters": ["events/#"]})
    cluster.start()

    def state():
        return cluster.live()[0].admin_json("/mqtt")["bridges"][0]

    wait_until(lambda: state()["state"] == "running", "the bridge")
    for kills in range(3):
        publish(plant, "events/0", str(kills))
        wait_until(lambda: state()["stored"] > 0 and state()["unacknowledged"] == 0, "a message")
        wait_until(lambda n=kills: b"%d" % n in stored(cluster)["events/0"], "its record")
        # One connection for each home, and one for each message.
        assert plant.admin_json("/mqtt")["connections_opened"] == 2 * (kills + 1)
        home(cluster).kill()
        wait_until(lambda: state()["state"] == "running", "the bridge to move")
        cluster.heal()


def test_a_gateway_with_sessions_and_retained_messages_grows_into_a_cluster(make_cluster):
    cluster = make_cluster(settings=SETTINGS, start=False)
    first, seeds = cluster.nodes[0], cluster.nodes[0].seeds
    first.seeds = []
    cluster.start(first)
    away = connect(first, "away", clean=False)
    away.subscribe(1, ("events/#", 1))
    away.disconnect()
    publish(first, "state", "old", retain=True)
    sensor = connect(first, "sensor", clean=False)
    sensor.publish("events/0", "before", 2, 7)
    sensor.expect(PUBREC, 7)
    first.kill()
    first.seeds = seeds
    cluster.start()
    for topic in ("events", "mqtt", "__mqtt_sessions", "__mqtt_retained"):
        cluster.wait_for_partitions(topic, lambda one: len(one.in_sync) == 3, "three replicas")
    first.kill()

    _, second, third = cluster.nodes
    sensor = connect(second, "sensor", clean=False)
    sensor.publish("events/0", "before", 2, 7, dup=True)
    sensor.expect(PUBREC, 7)
    publish(third, "events/0", "after")
    assert stored(cluster)["events/0"] == [b"before", b"after"]
    back = connect(third, "away", clean=False)
    assert receive_until(back, b"after") == [b"before", b"after"]
    back.subscribe(2, ("state", 0))
    assert back.message()[:4] == ("state", b"old", 0, True)


@pytest.mark.parametrize(
    ("count", "at_once"), [(2000, 2000), pytest.param(3400, 500, id="the documented number")]
)
def test_thousands_of_clients_and_a_draining_mirror_fit_into_130_mb(make_cluster, count, at_once):
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    centre = single_centre(make_cluster)
    site = make_cluster(settings={**SETTINGS, "memory": "130M"}, start=False)
    for node in site.nodes:
        node.tables = mirror_table(centre)
    site.start()
    site.create_topic("events", 3)
    wait_until(lambda: site.nodes[0].admin("POST", "/mirrors/hq/pause")[0] == 200, "the pause")
    large = batch([Record(None, bytes(500_000), time.time_ns() // 10**6)])
    for number in range(300):
        site.produce("events", number % 3, large)
    publish(site.nodes[0], "events/first", "elects a home")
    # The most expensive case: one node relays all of them.
    relay = site.others(home(site))[0]
    clients = [connect(relay, f"c{number}", keep_alive=0) for number in range(count)]
    assert site.nodes[0].admin("POST", "/mirrors/hq/resume")[0] == 200
    for packet_id, first in itertools.product(range(1, 6), range(0, count, at_once)):
        for number, client in enumerate(clients[first : first + at_once], first):
            client.publish(f"events/{number}", bytes(200), 1, packet_id)
        for client in clients[first : first + at_once]:
            client.expect(PUBACK, packet_id)
    wait_until_mirrored(site)
    targets = range(len(centre.partitions("events")))
    assert sum(centre.end_offset("events", target) for target in targets) == 300 + 1 + 5 * count
    peaks = {node: node.peak_resident_bytes() for node in site.nodes}
    print(f"{count} clients, home {home(site)}, relay {relay}, peaks {peaks}")
    assert max(peaks.values()) < 130_000_000
