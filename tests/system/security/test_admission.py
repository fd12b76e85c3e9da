"""Connections without an account lock nobody out, and guesses are slowed on every listener."""

import contextlib
import select
import socket
import time

import pytest

from support import PATIENCE_SECONDS, run_sluice, wait_until
from support.cluster import Cluster
from support.kafka import Connection
from support.mqtt_client import Client, connect_packet
from support.secure import PASSWORD, SecureConnection, SecureMqtt, Site

# Half of a TLS record, which is enough input to need a login slot.
STALLED = b"\x16\3\1\x40\0".ljust(8192, b"\0")


@pytest.fixture
def small(tmp_path):
    """A site with 100 connections per protocol, where `mqtt.listen` has a password file."""
    file = tmp_path / "passwords"
    run_sluice("mqtt", "password", file, "pump", "--iterations", "10", stdin=PASSWORD + "\n")
    settings = {
        "max.connections": 100,
        "mqtt.connections.max": 100,
        "mqtt.password.file": str(file),
    }
    with Site(tmp_path / "site", {"shards": 2, "memory": "256M", **settings}) as site:
        site.add_user("root")
        yield site


@pytest.fixture
def hold():
    """Opens connections from another loopback address that send `data` and nothing more."""

    def open_all(port, count, data=b"", source="127.0.0.2"):
        opened = []
        for _ in range(count):
            one = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS, (source, 0))
            opened.append(stack.enter_context(one))
            with contextlib.suppress(ConnectionError):
                one.sendall(data)
        return opened

    with contextlib.ExitStack() as stack:
        yield open_all


def is_closed(connection):
    poll = select.poll()
    poll.register(connection, select.POLLRDHUP)
    return bool(poll.poll(0))


def reached(broker, limit):
    return broker.metrics().total("sluice_limit_reached_total", limit=limit)


def log_in_everywhere(site):
    site.kafka("root").socket.close()
    assert SecureMqtt(site, "root").code == 0
    assert Client(site.mqtt_port, user="pump", password=PASSWORD).code == 0
    assert site.https("GET", "/mqtt", "root") == 200
    site.cli("topic", "list")


@pytest.mark.default
def test_a_silent_address_loses_its_own_oldest_connections(small, hold):
    for port, limit in [
        (small.ports["sasl"], "login_queue"),
        (small.ports["websocket"], "login_queue"),
        (small.mqtt_port, "login_queue"),
        (small.ports["admin"], "admin_connections"),
    ]:
        before = reached(small, limit)
        silent = hold(port, 270)
        wait_until(lambda one=limit, count=before: reached(small, one) > count, "an eviction")
        log_in_everywhere(small)
        assert is_closed(silent[0])
        for one in silent:
            one.close()


@pytest.mark.timed
@pytest.mark.parametrize("listener", ["sasl", "mqtt", "mtls", "admin"])
def test_stalled_handshakes_of_several_addresses_give_way(site, hold, listener):
    site.add_user("root")
    held = [hold(site.ports[listener], 34, STALLED, f"127.0.0.{2 + n}") for n in range(6)]
    start = time.monotonic()
    site.kafka("root").socket.close()
    assert SecureMqtt(site, "root").code == 0
    assert site.https("GET", "/mqtt", "root") == 200
    assert time.monotonic() - start < 6
    assert any(is_closed(one) for connections in held for one in connections)


def test_silent_connections_give_way_at_the_limit_on_all_connections(small, hold):
    with contextlib.ExitStack() as stack:
        for _ in range(80):
            stack.enter_context(Connection(small.bootstrap)).ask("ApiVersions", 0)
        silent = hold(small.ports["sasl"], 40)
        wait_until(lambda: sum(map(is_closed, silent)) >= 20, "the limit")
        for _ in range(10):
            stack.enter_context(small.kafka("root"))


def test_a_burst_from_one_address_waits_and_is_served(site):
    request = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    with contextlib.ExitStack() as stack:
        address = site.host, site.admin_port
        opened = [socket.create_connection(address, PATIENCE_SECONDS) for _ in range(100)]
        for one in opened:
            stack.enter_context(one).sendall(request)
        assert {one.recv(12) for one in opened} == {b"HTTP/1.1 200"}


@pytest.mark.default
def test_the_penalty_grows_across_all_ways_of_logging_in(small):
    def kafka():
        with SecureConnection(small.address("sasl"), small.context()) as client:
            return client.plain("root", "wrong") != 0

    attempts = [
        kafka,
        # HMAC alone would take this for the right password.
        lambda: SecureMqtt(small, "root", password=PASSWORD + "\0").code != 0,
        lambda: Client(small.mqtt_port, user="pump", password="wrong").code != 0,
        lambda: small.https("GET", "/", "root", "wrong") == 401,
    ]
    for number, is_refused in enumerate(attempts):
        start = time.monotonic()
        assert is_refused()
        assert time.monotonic() - start >= 0.1 * 2**number - 0.01, number


def test_hanging_up_does_not_speed_up_guessing(small, hold):
    def refused():
        return small.metrics().total("sluice_mqtt_logins_refused_total")

    guess = connect_packet("c", user="pump", password="wrong")
    start = time.monotonic()
    for _ in range(20):
        guesses = hold(small.mqtt_port, 20, guess)
        time.sleep(0.05)
        for one in guesses:
            one.close()
    assert Client(small.mqtt_port, user="pump", password=PASSWORD).code == 0
    wait_until(lambda: refused() > 0, "a refusal")
    time.sleep(3)
    # 32 at a time, of which the first five are delayed less than 3 s.
    assert refused() <= 5 + 32 * (1 + (time.monotonic() - start) // 3)


@pytest.mark.timed
@pytest.mark.parametrize("data", [b"", b"SLNK\x01\x00\x00\x00", b"SLNK\x01\x01\x00\x00\x16"])
def test_a_node_rejoins_while_a_stranger_fills_the_rpc_ports(tmp_path, hold, data):
    with Cluster(tmp_path) as cluster:
        *others, absent = cluster.nodes
        absent.stop()
        held = [hold(int(one.rpc_address.split(":")[1]), 200, data) for one in others]
        cluster.start(absent)
        for connections in held:
            assert is_closed(connections[0])
            assert not all(map(is_closed, connections))


def test_relayed_clients_that_do_not_log_in_give_way_on_every_node(tmp_path, hold):
    file = tmp_path / "passwords"
    run_sluice("mqtt", "password", file, "pump", "--iterations", "10", stdin=PASSWORD + "\n")
    settings = {"mqtt.connections.max": 60, "mqtt.password.file": str(file)}
    with Cluster(tmp_path / "cluster", settings=settings) as cluster:

        def log_in():
            for node in cluster.nodes:
                assert Client(node.mqtt_port, user="pump", password=PASSWORD).code == 0

        log_in()
        held = [one for node in cluster.nodes for one in hold(node.mqtt_port, 70, b"\x10")]
        wait_until(lambda: sum(map(is_closed, held)) >= len(held) - 30, "the evictions")
        log_in()
        assert not all(map(is_closed, held))
