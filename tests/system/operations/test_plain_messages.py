"""The mistakes of a new user get a message that names the cause, and only one."""

import contextlib
import json
import os
import socket
import ssl

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.mqtt_client import Client
from support.rules import findings
from support.secure import SecureMqtt, Site, table


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path / "broker") as started:
        yield started


def details(broker, name):
    """The findings of one check, whatever their status."""
    checks = broker.admin_json("/status")["checks"]
    return [check["detail"] for check in checks if check["name"] == name]


def test_status_names_the_user_of_a_wrong_password_and_a_failing_handshake(tmp_path):
    with Site(tmp_path) as site:
        site.add_user("pump")
        SecureMqtt(site, "pump", "pump-7", password="old").close()
        [detail] = details(site, "refusals")
        assert detail.startswith('user "pump" (MQTT client "pump-7") at 127.0.0.1 could not log in')
        assert not findings(site, "refusals")
        for _ in range(20):
            with (
                socket.create_connection(("127.0.0.1", site.ports["mqtt"])) as connection,
                pytest.raises(ssl.SSLCertVerificationError),
            ):
                ssl.create_default_context().wrap_socket(connection, server_hostname="localhost")
        wait_until(lambda: findings(site, "refusals"), "the warning")
        handshake, password = findings(site, "refusals")
        assert "a client at 127.0.0.1 could not log in on listener mqtt: TLS" in handshake
        assert '"pump"' in password


def test_a_denied_client_is_named(tmp_path):
    with Site(tmp_path) as site:
        site.add_user("ada")
        with site.kafka("ada") as connection:
            for _ in range(3):
                topics = [{"name": "billing"}]
                connection.ask("Metadata", 4, topics=topics, allow_auto_topic_creation=False)
        [warning] = findings(site, "refusals")
        assert 'user "ada"' in warning and "billing" in warning


@pytest.mark.parametrize(
    ("topic", "size"), [("plant/small", 3000), ("plant/small", 200_000), ("$SYS/x", 1), ("x", 1)]
)
def test_dropped_messages_are_one_warning(tmp_path, topic, size):
    port = free_port()
    keys = {"name": "plant", "protocol": "mqtt", "listen": f"127.0.0.1:{port}"}
    settings = {"mqtt.rules": "plant/+ -> {1}", "mqtt.packet.max.bytes": "100K"}
    with Broker(tmp_path, settings, table("listener", keys | {"authentication": "sasl"})) as broker:
        broker.cli("user", "create", "boiler", stdin="secret\n")
        broker.cli("acl", "create", "--user", "boiler", "--allow", "write", "--mqtt", "plant/#")
        broker.cli("topic", "create", "small", "-c", "max.message.bytes=2000")
        with contextlib.closing(Client(port, "b7", user="boiler", password="secret")) as sensor:
            for number in (1, 2, 3):
                sensor.publish(topic, bytes(size), 1, number)
                assert len(wait_until(lambda: findings(broker, "mqtt clients"), "a warning")) == 1
                assert not findings(broker, "refusals")


@pytest.mark.default
def test_commands_say_what_they_did_and_what_was_meant(broker):
    def create_user():
        result = broker.cli("user", "create", "pump", "--output", "json", stdin="secret\n")
        return json.loads(result.stdout)[0]["status"], "already existed" in result.stderr

    assert [create_user(), create_user()] == [("created", False), ("replaced", True)]
    result = broker.cli("consume", "plant/pump/pressure", check=False)
    assert result.returncode == 1
    assert "sluice consume mqtt --key 'plant/pump/pressure'" in result.stderr


def test_status_counts_the_records_that_are_only_in_the_journal(broker):
    broker.cli("produce", "readings", stdin=("x" * 100 + "\n") * 100)
    [detail] = details(broker, "storage")
    number, unit = detail.split()[:2]
    assert unit == "MB" or float(number) >= 10, detail


def test_site_init_says_whether_the_site_is_new(tmp_path):
    first = run_sluice("site", "init", tmp_path / "plant-7", "--nodes", "gw1").stdout
    assert f"Created a NEW site plant-7 in {tmp_path}/plant-7, with gw1." in first
    assert "no mirror" in first
    second = run_sluice("site", "init", tmp_path / "plant-7", "--nodes", "gw2").stdout
    assert "Updated the site plant-7" in second and "NEW" not in second


def test_site_join_keeps_the_authority_that_the_sensors_trust(tmp_path):
    (tmp_path / "etc").mkdir()
    original, second = tmp_path / "plant-7", tmp_path / "elsewhere/plant-7"
    second.parent.mkdir()
    installed = tmp_path / "etc/sluice/site/ca.pem"
    for site in (original, original, second):
        run_sluice("site", "init", site, "--nodes", "gw1")
        join = ("site", "join", site / "gw1.tar", "--root", tmp_path)
        result = run_sluice(*join, check=False)
        assert result.returncode == (0 if site == original else 2), result.stderr
        assert installed.read_text() == (original / "ca.pem").read_text()
    assert "certificate authority differs" in result.stderr
    run_sluice(*join, "--force")
    assert installed.read_text() == (second / "ca.pem").read_text()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_the_support_bundle_belongs_to_the_user_of_sudo(broker, tmp_path):
    archive = tmp_path / "support.tar.gz"
    variables = {"SUDO_UID": "1234", "SUDO_GID": "1235"}
    run_sluice("support-bundle", archive, "--admin", broker.admin_address, variables=variables)
    found = archive.stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777) == (1234, 1235, 0o600)
