"""Bridges to brokers that limit SUBSCRIBE, over slow links, and with unusable certificates."""

import socket
import ssl
import struct
import subprocess
import time

import pytest

from support import Broker, free_port, wait_until
from support.forwarding import bridge_table, numbered
from support.mosquitto import table
from support.mqtt_client import PUBACK, PUBLISH, PUBREC, SUBSCRIBE, Client, packet, publish_packet
from support.producers import publish
from support.proxy import Tinyproxy
from support.secure_centre import make_authority, make_certificate


class Remote(Client):
    """The broker's end of a bridge's connection."""

    def __init__(self, listener):
        listener.settimeout(60)
        self.socket, self.buffer = listener.accept()[0], b""
        self.receive(60)
        self.send(b"\x20\2\0\0")

    def grant(self):
        """Grants the next SUBSCRIBE and returns its filters."""
        kind, _, body = self.receive(60)
        assert kind == SUBSCRIBE
        filters, rest = [], body[2:]
        while rest:
            end = 2 + struct.unpack(">H", rest[:2])[0]
            filters.append(rest[2:end].decode())
            rest = rest[end + 1 :]
        self.send(packet(0x90, body[:2] + b"\1" * len(filters)))
        return filters

    def acknowledged(self):
        while (found := self.receive(60))[0] != PUBACK:
            pass
        return struct.unpack(">H", found[2])[0]


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


def bridge_to(listener, *lines):
    return table(f"mqtt://127.0.0.1:{listener.getsockname()[1]}", *lines)


def status(broker):
    return broker.admin_json("/mqtt")["bridges"][0]


@pytest.mark.default
def test_a_bridge_subscribes_to_eight_filters_at_a_time_and_takes_4_mib(tmp_path, listener):
    filters = [f"f{number}/#" for number in range(17)]
    with Broker(tmp_path, tables=bridge_to(listener, f"filters = {filters}")) as broker:
        remote = Remote(listener)
        assert [remote.grant() for _ in range(3)] == [filters[:8], filters[8:16], filters[16:]]
        remote.send(publish_packet("f0/large", bytes(4_190_000), 1, 7))
        assert remote.acknowledged() == 7
        assert status(broker)["state"] == "running"


def test_a_message_may_take_longer_than_the_keep_alive_and_silence_may_not(tmp_path, listener):
    with Broker(tmp_path, tables=bridge_to(listener, "keep.alive.seconds = 5")) as broker:
        remote = Remote(listener)
        remote.grant()
        data = publish_packet("plant/slow", bytes(20_000), 1, 7)
        for start in range(0, len(data), 1_250):
            remote.send(data[start : start + 1_250])
            time.sleep(1)
        assert remote.acknowledged() == 7
        assert "keep-alive timeout" in wait_until(lambda: status(broker)["error"], "the timeout")


def test_one_bad_subscription_or_message_stops_nothing_else(tmp_path, listener):
    tables = bridge_to(listener, 'filters = ["a", "denied"]', 'forward = ["up"]')
    with Broker(tmp_path, tables=tables) as broker:
        remote = Remote(listener)
        remote.send(packet(0x90, remote.receive()[2][:2] + b"\1\x80"))
        assert remote.receive()[2].endswith(b"denied\1")
        remote.send(packet(0x32, b"\0\1\xff\0\5") + publish_packet("a/#", b"", 1, 6))
        assert [remote.acknowledged(), remote.acknowledged()] == [5, 6]
        remote.send(publish_packet("a", b"left in the session", 2, 7))
        remote.expect(PUBREC, 7)
        publish(broker.mqtt_port, [("up", b"reading")])
        assert remote.receive()[0] == PUBLISH
        assert "refuses the subscription to denied" in broker.status_text()
        remote.send(packet(0x90, b"\0\1\1"))
        wait_until(lambda: status(broker)["error"] is None, "the subscription")
        assert (status(broker)["stored"], status(broker)["skipped"]) == (1, 2)


@pytest.mark.parametrize(("closes", "levels"), [(1, [5, 4, 5]), (2, [5, 4, 5, 4])])
def test_one_closed_connection_causes_no_fallback(tmp_path, listener, closes, levels):
    listener.settimeout(60)
    with Broker(tmp_path, tables=bridge_table(listener.getsockname()[1])) as broker:
        for level in levels:
            connection = listener.accept()[0]
            assert connection.recv(1000).partition(b"MQTT")[2][0] == level
            if level == 5 and (closes := closes - 1) >= 0:
                connection.close()
            else:
                connection.sendall(packet(0x20, bytes(level - 2)))
        protocol = wait_until(lambda: status(broker)["protocol"], "the connection")
        assert protocol == {5: "5", 4: "3.1.1"}[levels[-1]]


@pytest.mark.timed
@pytest.mark.parametrize("padding", [0, 200_000])
def test_a_connection_that_a_nat_has_forgotten_costs_seconds(tmp_path, listener, padding):
    with Broker(tmp_path, tables=bridge_table(listener.getsockname()[1])) as broker:
        _forgotten = Remote(listener)
        time.sleep(6)
        publish(broker.mqtt_port, [("plant/a", bytes(padding) + b"reading")])
        began = time.monotonic()
        assert Remote(listener).receive()[2].endswith(b"reading")
        assert time.monotonic() - began < 12


def test_a_large_message_after_an_idle_time_keeps_its_place(tmp_path, make_mosquitto):
    mosquitto = make_mosquitto()
    reader = Client(mosquitto.port, "reader")
    reader.subscribe(1, ("plant/a", 1))
    messages = [("plant/a", bytes(50_000)), *numbered(0, 20, "plant/a")]
    with Broker(tmp_path, tables=bridge_table(mosquitto.port)) as broker:
        time.sleep(7)
        publish(broker.mqtt_port, messages)
        assert [reader.message()[:2] for _ in messages] == messages
        assert "not connected" not in broker.log()


@pytest.mark.default
def test_both_directions_over_wss_through_a_proxy(tmp_path, make_mosquitto):
    make_authority(tmp_path, "ca")
    make_certificate(tmp_path, "ca", "broker", "DNS:localhost")
    port = free_port()
    mosquitto = make_mosquitto(
        f"listener {port} 127.0.0.1\nsocket_domain ipv4\nprotocol websockets",
        f"certfile {tmp_path}/broker.pem\nkeyfile {tmp_path}/broker.key",
    )
    keys = {"address": f"wss://localhost:{port}", "ssl.ca.location": f"{tmp_path}/ca.pem"}
    with Tinyproxy(tmp_path) as proxy:
        tables = bridge_table(port, filters=["down"], **keys, **proxy.keys())
        with Broker(tmp_path, tables=tables) as broker:
            wait_until(lambda: status(broker)["state"] == "running", "the connection")
            for source, target, topic in [
                (broker.mqtt_port, mosquitto.port, "plant/a"),
                (mosquitto.port, broker.mqtt_port, "down"),
            ]:
                reader = Client(target, "reader")
                reader.subscribe(1, (topic, 1))
                messages = [(topic, bytes(range(250)) * 1000), *numbered(0, 50, topic)]
                publish(source, messages)
                assert [reader.message()[:2] for _ in messages] == messages
            assert proxy.tunnels() == [f"localhost:{port}"]
            assert broker.metrics().total("sluice_mqtt_bridge_sent_bytes_total") > 250_000


def test_the_handshake_offers_the_protocol_of_ssl_alpn(tmp_path, listener):
    make_authority(tmp_path, "ca")
    make_certificate(tmp_path, "ca", "broker", "DNS:iot.test")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "broker.pem", tmp_path / "broker.key")
    context.set_alpn_protocols(["http/1.1", "x-amzn-mqtt-ca"])
    keys = {"ca.location": tmp_path / "ca.pem", "server.name": "iot.test", "alpn": "x-amzn-mqtt-ca"}
    lines = [f'ssl.{key} = "{value}"' for key, value in keys.items()]
    listener.settimeout(60)
    with (
        Broker(tmp_path, tables=bridge_to(listener, *lines).replace("mqtt://", "mqtts://")),
        context.wrap_socket(listener.accept()[0], server_side=True) as connection,
    ):
        assert connection.selected_alpn_protocol() == "x-amzn-mqtt-ca"
        assert b"MQTT" in connection.recv(1000)


def sign(directory, name, extensions):
    """NAME.pem and NAME.key, with localhost as the common name only."""
    (directory / "extensions").write_text(extensions)
    request = f"req -new -newkey rsa:2048 -nodes -keyout {name}.key -subj /CN=localhost -out csr"
    signing = f"x509 -req -in csr -CA ca.pem -CAkey ca.key -CAcreateserial -out {name}.pem"
    for command in (request, signing + (" -extfile extensions" if extensions else "")):
        subprocess.run(
            ["openssl", *command.split()], cwd=directory, check=True, capture_output=True
        )
    text = subprocess.check_output(["openssl", "x509", "-text", "-in", directory / f"{name}.pem"])
    if not extensions and b"Version: 1" not in text:
        pytest.skip("this OpenSSL writes no version 1 certificates")


@pytest.mark.parametrize(
    ("extensions", "cause"),
    [
        ("", "is X.509 version 1"),
        pytest.param("basicConstraints=CA:FALSE", "no subjectAltName", marks=pytest.mark.default),
        ("subjectAltName=DNS:other", "is not valid for the name localhost"),
        ("basicConstraints=CA:TRUE", "is that of an authority"),
    ],
)
def test_a_refused_certificate_is_explained(tmp_path, make_mosquitto, extensions, cause):
    make_authority(tmp_path, "ca")
    sign(tmp_path, "broker", extensions)
    mosquitto = make_mosquitto(f"certfile {tmp_path}/broker.pem", f"keyfile {tmp_path}/broker.key")
    tables = table(f"mqtts://localhost:{mosquitto.port}", f'ssl.ca.location = "{tmp_path}/ca.pem"')
    with Broker(tmp_path, tables=tables) as broker:
        error = wait_until(lambda: status(broker)["error"], "the handshake to fail")
        assert cause in error
        assert "subjectAltName=DNS:localhost" in error
        assert cause in broker.log()


def test_a_version_1_certificate_of_the_gateway_is_explained_at_the_start(tmp_path):
    make_authority(tmp_path, "ca")
    sign(tmp_path, "gateway", "")
    files = {"ca": "ca.pem", "certificate": "gateway.pem", "key": "gateway.key"}
    lines = [f'ssl.{key}.location = "{tmp_path / name}"' for key, name in files.items()]
    with Broker(tmp_path, tables=table("mqtts://localhost:1", *lines)) as broker:
        assert "gateway.pem: the certificate is X.509 version 1" in broker.log()
