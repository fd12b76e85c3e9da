"""Bridges to brokers that limit SUBSCRIBE, over slow links, and with unusable certificates."""

import socket
import struct
import subprocess
import time

import pytest

from mosquitto import table
from mqtt_client import PUBACK, SUBSCRIBE, Client, packet, publish_packet
from secure_centre import make_authority
from support import Broker, wait_until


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
    broker = Broker(tmp_path, tables=table("mqtts://localhost:1", *lines))
    assert broker.try_start() is not None
    assert "gateway.pem: the certificate is X.509 version 1" in broker.log()
