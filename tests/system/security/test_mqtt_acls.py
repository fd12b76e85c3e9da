"""ACLs on every path by which an MQTT message enters or leaves."""

import pytest

from support import Broker, run_sluice, wait_until
from support.kafka import OwnerConnection
from support.mqtt5_client import Client5
from support.mqtt_client import DISCONNECT, PUBACK, PUBREC, Client
from support.producers import publish_in_turn
from support.secure import PASSWORD, SecureMqtt, Site

pytestmark = pytest.mark.default

NOT_AUTHORIZED, BAD_PASSWORD = 0x87, 0x86


def publish(site, *topics, retain=False):
    """As the operator, in this order."""
    publish_in_turn(Client(site.mqtt_port), topics, "x", retain)


def stored(site):
    with OwnerConnection(site.bootstrap) as operator:
        return [record.key.decode() for record in operator.read("mqtt")]


def test_a_sensor_writes_only_its_own_topics(site):
    site.allow("*", "write", "--mqtt", "plant/%u/#", "--mqtt", "status/%c")
    assert SecureMqtt(site, "ada", password="wrong").code == BAD_PASSWORD
    assert SecureMqtt(site, None).code == NOT_AUTHORIZED
    for certified in (False, True):
        ada = SecureMqtt(site, "ada", "boiler", certified=certified)
        ada.publish("plant/bob/t", "x", retain=True)
        for topic, code in [
            ("plant/ada/t", 0),
            ("plant/bob/t", NOT_AUTHORIZED),
            ("status/boiler", 0),
        ]:
            ada.publish(topic, "x", qos=1, packet_id=1)
            assert ada.acknowledged(PUBACK, 1) == code, topic
        ada.publish("status/pump", "x", qos=2, packet_id=2)
        assert ada.acknowledged(PUBREC, 2) == NOT_AUTHORIZED
        ada.disconnect()
    assert stored(site) == ["plant/ada/t", "status/boiler"] * 2
    site.audited(event="denied", user="ada", request="PUBLISH", resource="Mqtt:plant/bob/t")


def test_a_will_is_checked_at_the_connect_and_when_it_is_due(site):
    site.allow("ada", "write", "--mqtt", "will/a", "--mqtt", "will/b")
    denied = SecureMqtt(site, "ada", will=("will/c", "x", 1, {}))
    assert denied.code == 0
    site.audited(event="denied", request="CONNECT will", resource="Mqtt:will/c")
    denied.socket.close()
    kept, revoked = (SecureMqtt(site, "ada", will=(f"will/{name}", "x", 1, {})) for name in "ab")
    site.cli("acl", "delete", "--mqtt", "will/b")
    revoked.socket.close()
    site.audited(event="denied", request="will", resource="Mqtt:will/b")
    publish(site, "first")
    kept.socket.close()
    wait_until(lambda: stored(site) == ["first", "will/a"], "only the allowed will")


def test_a_wide_filter_gets_only_readable_messages(site):
    site.allow("ada", "read", "--mqtt", "a/#", "--mqtt", "$SYS/broker/version")
    site.cli("acl", "create", "--user", "ada", "--deny", "read", "--mqtt", "a/hidden")
    publish(site, "a/hidden", "a/retained", "0", retain=True)
    ada = SecureMqtt(site, "ada")
    assert ada.subscribe(1, ("b/#", 1), ("a/hidden", 1), ("#", 1)) == [NOT_AUTHORIZED] * 2 + [1]
    publish(site, "b", "a/hidden", "a/live")
    assert [ada.message().topic for _ in range(2)] == ["a/retained", "a/live"]
    assert ada.subscribe(2, ("$SYS/#", 0)) == [0]
    assert ada.message().topic == "$SYS/broker/version"
    assert ada.is_quiet()


def test_a_session_gives_its_next_user_no_rights(site):
    site.allow("ada", "read", "--mqtt", "open")
    session = {"clean": False, "session_expiry": 600}
    local = Client5(site.mqtt_port, "same", **session)
    assert local.subscribe(1, ("#", 1), ("$share/g/secret", 1)) == [1, 1]
    assert SecureMqtt(site, "ada", "same").code == NOT_AUTHORIZED
    local.disconnect()
    publish(site, "secret", "open")
    ada = SecureMqtt(site, "ada", "same", **session)
    assert ada.message().topic == "open"
    assert ada.is_quiet()


def test_a_session_is_kept_from_other_users_and_over_a_change_of_password(site):
    site.allow("ada", "read", "--mqtt", "#")
    site.add_user("eve")
    session = {"clean": False, "session_expiry": 600}
    ada = SecureMqtt(site, "ada", "history", **session)
    assert ada.subscribe(1, ("#", 1)) == [1]
    assert SecureMqtt(site, "eve", "history").code == NOT_AUTHORIZED
    site.add_user("ada", "new")
    publish(site, "kept")
    assert ada.receive()[0] == DISCONNECT
    site.stop()
    site.start()
    for options in ({}, session):
        assert SecureMqtt(site, "eve", "history", **options).code == NOT_AUTHORIZED
    site.audited(event="denied", user="eve", resource="MqttSession:history")
    assert SecureMqtt(site, "ada", "history", password="new", **session).message().topic == "kept"


def test_a_stored_will_and_a_session_keep_their_user_over_a_crash(site):
    users, session = ("ada", "bob", "eve", "joe"), {"clean": False, "session_expiry": 60}
    for user in users[1:]:
        site.add_user(user)
    site.cli("user", "disconnect", "ada")
    for user in users:
        site.allow(user, "write", "--mqtt", f"will/{user}")
    clients = [
        SecureMqtt(site, user, user, will=(f"will/{user}", "x", 1, {}), **session) for user in users
    ]
    assert [client.code for client in clients] == [0] * 4
    publish(site, "first")
    site.kill()
    site.start()
    assert SecureMqtt(site, "eve", "ada", **session).code == NOT_AUTHORIZED
    site.cli("user", "delete", "bob")
    site.cli("acl", "delete", "--user", "eve")
    site.cli("user", "disconnect", "joe")
    site.stop()
    site.settings["mqtt.will.grace.ms"] = 1000
    site.start()
    for user in users[1:]:
        site.audited(event="denied", request="will", user=user)
    wait_until(lambda: stored(site) == ["first", "will/ada"], "only the allowed will")


def test_a_will_ends_with_its_user_in_the_password_file(tmp_path):
    passwords = tmp_path / "passwords"
    for user in ("ada", "bob"):
        run_sluice("mqtt", "password", passwords, user, stdin=PASSWORD + "\n")
    with Broker(tmp_path, {"mqtt.password.file": str(passwords)}) as broker:
        clients = [
            Client(broker.mqtt_port, one, user=one, password=PASSWORD, will=(one, "x", 1, True))
            for one in ("ada", "bob")
        ]
        passwords.write_text(passwords.read_text().splitlines()[0] + "\n")
        clients[1].close()
        wait_until(lambda: "access_denied" in broker.log(), "the refusal")
        clients[0].close()
        wait_until(lambda: broker.admin_json("/mqtt")["retained_messages"], "the other will")
        assert stored(broker) == ["ada"]


def test_a_header_with_the_user_cannot_be_forged(tmp_path):
    with Site(tmp_path, {"mqtt.rules": "signed -> mqtt header.by={user}"}) as site:
        forged = {"user_property": [("by", "bob")]}
        root = SecureMqtt(site, "root", certified=True, will=("signed", "x", 1, forged))
        for topic in ("signed", "unsigned"):
            root.publish(topic, "x", qos=1, packet_id=1, **forged)
            assert root.acknowledged(PUBACK, 1) == 0
        claimed = Client(site.mqtt_port, user="bob")
        claimed.publish("signed", "x", qos=1, packet_id=1)
        claimed.expect(PUBACK, 1)
        root.close()
        wait_until(lambda: len(stored(site)) == 4, "the will")
        with OwnerConnection(site.bootstrap) as operator:
            records = operator.read("mqtt")
        found = [[value for name, value in one.headers if name == "by"] for one in records]
        assert found == [[b"root"], [], [b""], [b"root"]]


def test_a_shared_subscription_swallows_no_message(site):
    site.allow("ada", "read", "--mqtt", "jobs/+")
    ada = SecureMqtt(site, "ada")
    assert ada.subscribe(1, ("$share/g/#", 1), ("$share/g/jobs/+", 1)) == [NOT_AUTHORIZED, 1]
    root = SecureMqtt(site, "root", certified=True)
    assert root.subscribe(1, ("$share/g/jobs/+", 1)) == [1]
    site.cli("acl", "delete", "--user", "ada")
    topics = [f"jobs/{number}" for number in range(4)]
    publish(site, *topics)
    assert sorted(root.message().topic for _ in topics) == topics
    assert ada.ends_with(60) == NOT_AUTHORIZED


def test_an_acl_file_of_mosquitto_is_imported(site, tmp_path):
    file = tmp_path / "acl"
    file.write_text("topic read #\nuser ada\ntopic write a/#\ntopic deny a/b\npattern write u/%u\n")
    assert "line 1: rules for anonymous clients" in site.cli("acl", "import", file).stderr
    ada = SecureMqtt(site, "ada")
    for topic, code in [
        ("a/a", 0),
        ("a/b", NOT_AUTHORIZED),
        ("u/ada", 0),
        ("u/bob", NOT_AUTHORIZED),
    ]:
        ada.publish(topic, "x", qos=1, packet_id=1)
        assert ada.acknowledged(PUBACK, 1) == code, topic
    assert ada.subscribe(1, ("#", 0)) == [NOT_AUTHORIZED]


def test_large_messages_reach_a_slow_subscriber_through_tls(site):
    payload = bytes(range(256)) * 12_000
    reader, writer = (SecureMqtt(site, "root", certified=True) for _ in range(2))
    assert reader.subscribe(1, ("large", 1)) == [1]
    for number in range(3):
        writer.publish("large", payload[number:], qos=1, packet_id=1)
        assert writer.acknowledged(PUBACK, 1) == 0
    assert all(reader.message().payload == payload[number:] for number in range(3))
