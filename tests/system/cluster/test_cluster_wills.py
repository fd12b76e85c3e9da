"""Wills and takeovers on three nodes, while homes and leaders fail."""

import socket
import time

from support import PATIENCE_SECONDS, free_port, wait_until
from support.cluster_mqtt import connect, home, publish, stored
from support.mqtt_client import PUBACK, Client, connect_packet
from support.secure import AUDIT, PASSWORD, table

SETTINGS = {"mqtt.rules": "status/# -> events"}


def start(make_cluster, settings=None):
    """A cluster that stores wills, its home, and the others. The first of them leads `events`."""
    cluster = make_cluster(settings=SETTINGS | (settings or {}))
    publish(cluster.nodes[0], "first", "elects a home")
    first = home(cluster)
    others = cluster.others(first)
    cluster.create_topic("events", 1, replicas=[one.node_id for one in (*others, first)])
    wait_until(lambda: first.admin_json("/cluster")["protocol_version"] >= 3, "the version")
    assert cluster.leader("events") is others[0]
    return cluster, first, others


def online(node, name):
    client = connect(node, name, will=(f"status/{name}", "offline", 1, True))
    client.publish(f"status/{name}", "online", 1, 1)
    client.expect(PUBACK, 1)
    return client


def test_a_deposed_home_writes_neither_wills_nor_old_messages(make_cluster):
    cluster, first, others = start(make_cluster)
    before = [online(others[number % 2], f"d{number}") for number in range(6)]
    direct = online(first, "direct")
    first.pause()
    direct.publish("status/direct", "stale", 1, 2)
    for client in before:
        client.ends(PATIENCE_SECONDS)
    after = [online(others[0], name) for name in ("direct", *(f"d{n}" for n in range(6)))]
    first.resume()
    direct.ends(PATIENCE_SECONDS)
    cluster.wait_until_in_sync("events")
    assert list(stored(cluster).values()) == [[b"online"] * 2] * len(after)


def test_the_home_stays_when_other_leaderships_return_to_a_node(make_cluster):
    cluster, first, others = start(make_cluster)
    assert cluster.partitions("__mqtt_sessions")[0].replicas[0] == first.node_id
    cluster.create_topic("returning", 1, replicas=[node.node_id for node in (first, *others)])
    first.kill()
    client = online(others[0], "plug")
    second = home(cluster)
    cluster.start(first)
    returned_count = 0

    def has_returned_for_a_while():
        nonlocal returned_count
        client.publish("status/plug", "online", 1, 2)
        client.expect(PUBACK, 2)
        time.sleep(1)
        returned_count += cluster.leader("returning") is first
        return returned_count > 30

    wait_until(has_returned_for_a_while, "the return after five minutes", 480)
    assert home(cluster) is second


def test_wills_survive_the_home(make_cluster):
    cluster, first, others = start(make_cluster, {"mqtt.will.grace.ms": 5000})
    clients = [online(first, "dead"), online(others[1], "back")]
    first.kill()
    clients.append(online(others[1], "back"))

    def records_of(name):
        return [one.key for one in cluster.read("__mqtt_sessions")].count(b"L" + name)

    wait_until(lambda: records_of(b"dead") == 2, "the will and its tombstone")
    expected = {"status/dead": [b"online", b"offline"], "status/back": [b"online"] * 2}
    assert (stored(cluster), records_of(b"back")) == (expected, 1)


def test_wills_are_published_once_while_their_leader_hangs(make_cluster):
    cluster, first, (leader, _) = start(make_cluster)
    clients = [online(first, f"d{number}") for number in range(40)]
    for number, client in enumerate(clients):
        client.close()
        if number == len(clients) // 2:
            leader.pause()
    wait_until(lambda: first.admin_json("/mqtt")["retained_messages"] == len(clients), "the wills")
    leader.resume()
    cluster.wait_until_in_sync("events")
    assert list(stored(cluster).values()) == [[b"online", b"offline"]] * len(clients)


def test_an_attempt_that_a_hung_node_relays_late_evicts_nobody(make_cluster):
    cluster, first, (_, hung) = start(make_cluster)
    living = online(first, "pump")
    hung.pause()
    attempts = [Client(hung.mqtt_port, host=hung.host, connect=False) for _ in range(10)]
    for attempt in attempts:
        attempt.send(connect_packet("pump", will=("status/pump", "offline", 1, True)))
        attempt.socket.shutdown(socket.SHUT_WR)
    hung.resume()
    for attempt in attempts:
        attempt.ends(PATIENCE_SECONDS)
    living.publish("status/pump", "still online", 1, 2)
    living.expect(PUBACK, 2)
    assert stored(cluster) == {"status/pump": [b"online", b"still online"]}


def test_a_home_without_a_secured_listener_serves_and_audits_logins(make_cluster):
    cluster, first, (_, secured) = start(make_cluster)
    port = free_port()
    keys = {"name": "mqtt", "protocol": "mqtt", "listen": f"{secured.host}:{port}"}
    secured.stop()
    secured.tables += table("listener", {**keys, "authentication": "sasl"})
    cluster.start()
    secured.cli("user", "create", "ada", stdin=PASSWORD + "\n")
    secured.cli("acl", "create", "--user", "ada", "--allow", "write", "--mqtt", "ada/#")
    wait_until(lambda: "ada" in first.cli("user", "list").stdout, "the user at the home")
    for password, code in (("wrong", 4), (PASSWORD, 0)):
        assert Client(port, "c", host=secured.host, user="ada", password=password).code == code
    assert home(cluster) is first
    wait_until(lambda: any(b"login_failed" in one.value for one in cluster.read(AUDIT)), "audit")
