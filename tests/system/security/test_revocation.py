"""Taking rights away: passwords, `sluice user disconnect`, limits per user, and stale nodes."""

import base64
import contextlib
import hashlib
import http.client
import os
import shutil
import socket

import pytest

from support import Broker, run_sluice, wait_until
from support.kafka import OwnerConnection, Record, batch, checked
from support.losses import entries
from support.mqtt_client import PUBACK, Client
from support.secure import (
    HASHES,
    PASSWORD,
    SecureCluster,
    SecureConnection,
    SecureMqtt,
    Site,
)
from support.two_gateways import roles

BAD_PASSWORD, NOT_AUTHORIZED, QUOTA_EXCEEDED = 0x86, 0x87, 0x97
AUTHENTICATION_FAILED = 58
SHA_256, SHA_512 = HASHES
PERSISTENT = {"clean": False, "session_expiry": 600}
RECORDS = batch([Record(None, b"secret", 1_700_000_000_000)])


def set_password(site, user, password, mechanism):
    """For one mechanism, as kafka-configs.sh does it."""
    salt = os.urandom(16)
    salted = hashlib.pbkdf2_hmac(HASHES[mechanism], password.encode(), salt, 4096)
    new = {"name": user, "mechanism": 1 + (mechanism == SHA_512), "iterations": 4096}
    new |= {"salt": salt, "salted_password": salted}
    with OwnerConnection(site.bootstrap) as operator:
        response = operator.ask("AlterUserScramCredentials", 0, deletions=[], upsertions=[new])
    checked(response.results[0])


def scram(site, password, mechanism):
    with SecureConnection(site.address("scram")) as client:
        return client.scram("ada", password, mechanism)


def is_served(client):
    with contextlib.suppress(OSError):
        return client.raw(18, 0, b"") is not None
    return False


def sessions(site):
    return site.admin_json("/mqtt")["sessions"]


@pytest.mark.default
def test_a_password_that_is_changed_for_one_mechanism_ends_everywhere(site):
    sensor = SecureMqtt(site, "ada")
    with site.kafka("ada") as old:
        set_password(site, "ada", "new", SHA_512)
        assert old.is_closed()
    assert sensor.ends_with(60) == NOT_AUTHORIZED
    assert scram(site, PASSWORD, SHA_256) == AUTHENTICATION_FAILED
    assert SecureMqtt(site, "ada").code == BAD_PASSWORD
    assert SecureMqtt(site, "ada", password="new").code == 0
    # A second request adds the other mechanism, and leaves the first one's connections.
    with SecureConnection(site.address("scram")) as kept:
        assert kept.scram("ada", "new", SHA_512) == 0
        set_password(site, "ada", "new", SHA_256)
        assert is_served(kept)
    assert [scram(site, "new", mechanism) for mechanism in HASHES] == [0, 0]


def test_a_change_of_the_password_file_closes_only_the_connections_of_changed_entries(tmp_path):
    file, users = tmp_path / "passwords", ("changed", "removed", "kept")
    for user in users:
        run_sluice("mqtt", "password", file, user, "--iterations", 1, stdin="old")
    with Broker(tmp_path, {"mqtt.password.file": str(file)}) as broker:
        *revoked, kept = (Client(broker.mqtt_port, one, user=one, password="old") for one in users)
        run_sluice("mqtt", "password", file, "changed", "--iterations", 1, stdin="new")
        run_sluice("mqtt", "password", file, "removed", "--delete")
        for client in revoked:
            client.ends(30)
        kept.publish("t", "x", qos=1, packet_id=1)
        kept.expect(PUBACK, 1)


def test_a_user_that_changes_its_own_password_gets_the_response(site):
    site.allow("ada", "alter", "--cluster")
    login = ["--brokers", site.address("scram"), "--username", "ada"]
    run_sluice("user", "create", "ada", *login, "--password-file", site.password_file, stdin="n\n")
    assert [scram(site, "n", mechanism) for mechanism in HASHES] == [0, 0]


def test_a_challenge_for_an_old_password_gives_no_connection(site):
    class Slow(SecureConnection):
        def token(self, token):
            if token.startswith(b"c="):
                site.add_user("ada", "new")
            return super().token(token)

    with Slow(site.address("scram")) as client:
        client.scram("ada", PASSWORD)
        assert not is_served(client)


@pytest.mark.default
def test_a_waiting_fetch_gets_nothing_after_its_rule_is_deleted(site):
    site.cli("topic", "create", "t")
    site.allow("ada", "read", "--topic", "t")
    partitions = [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}]
    fetch = {"max_wait_ms": 30_000, "min_bytes": 1, "max_bytes": 1000, "replica_id": -1}
    with site.kafka("ada") as ada, OwnerConnection(site.bootstrap) as operator:
        ada.send("Fetch", 4, topics=[{"topic": "t", "partitions": partitions}], **fetch)
        site.cli("acl", "delete", "--user", "ada")
        operator.produce("t", 0, RECORDS)
        assert b"secret" not in ada.receive_frame()
    site.audited(event="denied", user="ada", request="Fetch")


def test_an_admin_connection_is_closed_with_its_login_and_no_other(site):
    def ask(connection, user):
        login = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
        connection.request("GET", "/cluster", headers={"Authorization": f"Basic {login}"})
        response = connection.getresponse()
        response.read()
        return response.status

    site.add_user("root")
    address = (site.host, site.ports["admin"])
    ada, root = (http.client.HTTPSConnection(*address, context=site.context()) for _ in range(2))
    # The connection of root is the older one, so it would time out first.
    assert (ask(root, "root"), ask(ada, "ada")) == (200, 403)
    site.cli("user", "disconnect", "ada")
    with contextlib.suppress(OSError):
        assert ada.sock.recv(1) == b""
    assert ask(root, "root") == 200


def test_an_upload_fails_if_its_rule_is_deleted_before_its_end(site):
    site.allow("ada", "alter", "--cluster")
    login = base64.b64encode(f"ada:{PASSWORD}".encode()).decode()
    plain = socket.create_connection((site.host, site.ports["admin"]), 60)
    with site.context().wrap_socket(plain, server_hostname="localhost") as upload:
        head = f"Authorization: Basic {login}\r\nContent-Length: 3\r\nExpect: 100-continue"
        upload.sendall(f"POST /transforms HTTP/1.1\r\nHost: localhost\r\n{head}\r\n\r\n".encode())
        assert b"100 Continue" in upload.recv(1000)
        site.cli("acl", "delete", "--user", "ada")
        upload.sendall(b"{}\n")
        assert b"users or ACLs have changed" in upload.recv(1000)


@pytest.mark.default
@pytest.mark.parametrize("command", ["disconnect", "delete"])
def test_a_user_is_thrown_out_with_its_client_ids_and_sessions(site, command):
    site.add_user("bob")
    site.allow("*", "all", "--mqtt", "#")
    SecureMqtt(site, "ada", "away", **PERSISTENT).disconnect()
    will = ("will", "x", 1, {})
    sensors = [
        SecureMqtt(site, "ada", "here", will=will, **PERSISTENT),
        SecureMqtt(site, "ada", "certified", certified=True),
    ]
    bystander = SecureMqtt(site, "bob", "bob", **PERSISTENT)
    assert bystander.subscribe(1, ("will", 1)) == [1]
    with (
        site.kafka("ada") as by_password,
        SecureConnection(site.address("mtls"), site.context("ada")) as by_certificate,
    ):
        assert is_served(by_certificate)
        site.cli("user", command, "ada")
        assert (is_served(by_password), is_served(by_certificate)) == (False, False)
    assert [one.ends_with(60) for one in sensors] == [NOT_AUTHORIZED] * 2
    wait_until(lambda: sessions(site) == 1, "only the session of bob")
    for client_id in ("away", "here"):
        taker = SecureMqtt(site, "bob", client_id, **PERSISTENT)
        assert (taker.code, taker.session_present) == (0, False)
    assert bystander.is_quiet()
    assert SecureMqtt(site, "ada").code == (BAD_PASSWORD if command == "delete" else 0)


@pytest.mark.parametrize("is_connected", [False, True])
def test_the_backlog_of_a_disconnected_user_is_listed(site, is_connected):
    site.allow("ada", "all", "--mqtt", "#")
    valve = SecureMqtt(site, "ada", "valve", **PERSISTENT)
    assert valve.subscribe(1, ("a", 1)) == [1]
    if not is_connected:
        valve.disconnect()
    sensor = SecureMqtt(site, "ada", "sensor")
    sensor.publish("a", "open", qos=1, packet_id=1)
    assert sensor.acknowledged(PUBACK, 1) == 0
    site.cli("user", "disconnect", "ada")
    wait_until(lambda: entries(site), "the loss")
    assert [one[1:6] for one in entries(site)] == [(0, 0, "mqtt_session", "valve", "forgotten")]


def test_a_session_from_after_a_disconnect_outlives_a_crash(site):
    site.allow("ada", "all", "--mqtt", "#")
    site.cli("user", "disconnect", "ada")
    sensor = SecureMqtt(site, "ada", "later", **PERSISTENT)
    assert sensor.code == 0
    site.kill()
    site.start()
    assert SecureMqtt(site, "ada", "later", **PERSISTENT).session_present


@pytest.mark.default
def test_a_user_has_limits_on_connections_and_sessions(tmp_path):
    limits = {"max.connections.per.user": 2, "mqtt.sessions.per.user.max": 3}
    with Site(tmp_path, {"shards": 2, "memory": "256M", **limits}) as site:
        site.add_user("ada")
        site.allow("ada", "all", "--mqtt", "#")
        with site.kafka("ada") as first, site.kafka("ada") as second:
            assert [is_served(one) for one in (first, second)] == [True, True]
            with site.kafka("ada") as third:
                assert not is_served(third)
        for number, code in enumerate([0, 0, 0, QUOTA_EXCEEDED]):
            sensor = SecureMqtt(site, "ada", f"s{number}", **PERSISTENT)
            assert sensor.code == code
            if not code:
                sensor.disconnect()
            wait_until(lambda: site.admin_json("/mqtt")["connections"] == 0, "its end")
        held = [SecureMqtt(site, "ada", name, **PERSISTENT) for name in ("s0", "s1", "s2", "s0")]
        assert [one.code for one in held] == [0, 0, QUOTA_EXCEEDED, 0]
        assert SecureMqtt(site, "root", "other", certified=True, **PERSISTENT).code == 0
        assert "its user has too many" in site.log()


def test_by_default_a_user_leaves_connections_to_others(tmp_path):
    with Site(tmp_path, {"max.connections": 30}) as site, contextlib.ExitStack() as stack:
        site.add_user("ada")
        served = [is_served(stack.enter_context(site.kafka("ada"))) for _ in range(35)]
        assert served == [True] * 27 + [False] * 8
        site.cli("user", "list")


def test_a_user_without_any_right_holds_no_session(site):
    assert SecureMqtt(site, "ada", "a", **PERSISTENT).code == NOT_AUTHORIZED
    site.audited(event="denied", user="ada", resource="MqttSession:a")
    site.allow("ada", "read", "--mqtt", "#")
    for client_id in "abc":
        SecureMqtt(site, "ada", client_id, **PERSISTENT).disconnect()
    site.cli("acl", "delete", "--user", "ada")
    taker = SecureMqtt(site, "root", "a", certified=True, **PERSISTENT)
    assert (taker.code, taker.session_present) == (0, False)
    # Replacing the rules loses nothing.
    site.allow("ada", "read", "--mqtt", "a/#")
    resumed = SecureMqtt(site, "ada", "b", **PERSISTENT)
    assert resumed.session_present
    resumed.disconnect()
    site.cli("acl", "delete", "--user", "ada")
    wait_until(lambda: sessions(site) == 1, "the deletion of the sessions", 120)


def test_a_disconnect_reaches_every_node_and_a_later_home(tmp_path):
    with SecureCluster(tmp_path) as cluster, contextlib.ExitStack() as stack:
        first = cluster.nodes[0]
        first.add_user("ada")
        first.allow("ada", "all", "--mqtt", "#")
        for node in cluster.nodes:
            wait_until(lambda node=node: "ada" in node.cli("acl", "list").stdout, "the rule")
        SecureMqtt(first, "ada", "away", **PERSISTENT).disconnect()
        clients = [stack.enter_context(node.kafka("ada")) for node in cluster.nodes]
        sensors = [
            SecureMqtt(node, "ada", f"{node}{certified}", certified=certified, **PERSISTENT)
            for node in cluster.nodes
            for certified in (False, True)
        ]
        assert {one.code for one in sensors} == {0}
        first.cli("user", "disconnect", "ada")
        assert all(one.is_closed() for one in clients)
        for sensor in sensors:
            sensor.ends(60)
        home = cluster.leader("__mqtt_sessions")
        home.kill()
        survivor = cluster.leader("__mqtt_sessions", among=cluster.others(home))
        taker = SecureMqtt(survivor, "root", "away", certified=True, **PERSISTENT)
        assert (taker.code, taker.session_present) == (0, False)
        wait_until(lambda: sessions(survivor) == 1, "no session of ada", 120)


def test_a_node_that_is_cut_off_takes_no_change_and_none_after_a_restart_serves(tmp_path):
    with SecureCluster(tmp_path, 2) as cluster:
        primary, standby = cluster.nodes
        wait_until(lambda: roles(standby).get(2) == "standby", "the standby")
        primary.add_user("ada")
        primary.allow("ada", "all", "--cluster", "--topic", "*", "--mqtt", "#")
        wait_until(lambda: "Mqtt" in standby.cli("acl", "list").stdout, "the rules")
        assert standby.https("POST", "/mirrors/x/pause", "ada") == 404
        primary.kill()
        assert standby.https("GET", "/cluster", "ada") == 200
        assert standby.https("POST", "/cluster/recovery", "ada") == 503
        with standby.kafka("ada") as ada:
            ada.send("DeleteGroups", 0, groups_names=["g"])
            assert ada.is_closed()
        assert "refusing an administrative change" in standby.log()

        standby.stop()
        standby.start()
        assert "secured listeners are closed" in standby.status_text()
        assert standby.https("GET", "/cluster", "ada") == 503
        with SecureConnection(standby.address("scram")) as early:
            assert not is_served(early)

        standby.cli("cluster", "promote", "--force")
        wait_until(standby.is_ready, "the promoted node")
        with standby.kafka("ada") as ada:
            assert is_served(ada)
        sensor = SecureMqtt(standby, "ada")
        sensor.publish("t", "x", qos=1, packet_id=1)
        assert sensor.acknowledged(PUBACK, 1) == 0


def published_wills(read):
    """The values in the topic `mqtt`, once it has the will `last`."""

    def find():
        values = {record.value for record in read("mqtt")}
        return values if b"last" in values else None

    return wait_until(find, "the last will")


@pytest.mark.default
def test_a_stored_will_ends_with_its_password_or_certificate(tmp_path):
    with Site(tmp_path, {"mqtt.will.grace.ms": 600_000}) as site:
        site.cli("topic", "create", "mqtt")
        site.add_user("ada")
        site.add_user("root")
        site.allow("ada", "write", "--mqtt", "#")
        logins = {
            "changed": ("root", False, 0),
            "revoked": ("ada", True, 0),
            "kept": ("ada", False, 0),
            "last": ("root", True, 2),
        }
        clients = {
            name: SecureMqtt(
                site, user, name, certified=certified, **PERSISTENT,
                will=(name, name, 1, {"will_delay": delay}),
            )
            for name, (user, certified, delay) in logins.items()
        }  # fmt: skip
        assert {one.code for one in clients.values()} == {0}
        site.kill()
        run_sluice("tls", "revoke", site.tls, "--client", "ada")
        site.start()
        site.add_user("root", "new")
        site.kill()
        site.settings["mqtt.will.grace.ms"] = 1000
        site.start()
        with OwnerConnection(site.bootstrap) as operator:
            assert published_wills(operator.read) == {b"kept", b"last"}


def test_a_relayed_client_leaves_no_will_when_its_certificate_is_revoked(tmp_path):
    def connect(node, user, name, delay=0):
        will = (name, name, 1, {"will_delay": delay})
        client = SecureMqtt(node, user, name, certified=True, will=will, **PERSISTENT)
        assert client.code == 0
        return client

    with SecureCluster(tmp_path) as cluster:
        first = cluster.nodes[0]
        first.cli("topic", "create", "mqtt")
        first.allow("ada", "write", "--mqtt", "#")
        connect(first, "root", "elects a home").disconnect()
        home = cluster.leader("__mqtt_sessions")
        relay = cluster.others(home)[0]
        for node in (home, relay):
            wait_until(lambda node=node: "ada" in node.cli("acl", "list").stdout, "the rule")
        # Only the node that relays the client has the list.
        stolen = connect(relay, "ada", "connected")
        run_sluice("tls", "revoke", relay.tls, "--client", "ada")
        stolen.ends(60)
        # The home gets a list while the will of a relayed client waits for its delay.
        run_sluice("tls", "init", relay.tls, "--renew", "--client", "ada")
        connect(relay, "ada", "waiting", 12).socket.close()
        connect(relay, "root", "last", 13).socket.close()
        run_sluice("tls", "revoke", relay.tls, "--client", "ada")
        with home.authority.open("a") as authorities:
            authorities.write(relay.authority.read_text())
        shutil.copy(relay.tls / "ca.revoked.pem", home.tls)
        assert published_wills(lambda topic: cluster.read(topic, 0)) == {b"last"}
