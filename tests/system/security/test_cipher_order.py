"""TLS prefers the cipher that suits the CPU, which QEMU emulates."""

import platform
import shutil
import socket
import ssl

import pytest

from support import PATIENCE_SECONDS
from support.secure import Site, table

QEMU = "qemu-x86_64-static"


@pytest.mark.skipif(
    platform.machine() != "x86_64" or not shutil.which(QEMU),
    reason="needs x86-64 and the package qemu-user-static",
)
@pytest.mark.parametrize(("cpu", "cipher"), [("Nehalem", "CHACHA20"), ("Westmere", "AES")])
def test_listeners_and_uplinks_prefer_chacha20_without_aes_instructions(tmp_path, cpu, cipher):
    site = Site(tmp_path)
    site.prefix = [QEMU, "-cpu", cpu]
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    server.load_cert_chain(site.tls / "gateway.pem", site.tls / "gateway.key")
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(PATIENCE_SECONDS)
    keys = {"name": "cloud", "address": f"mqtts://127.0.0.1:{listener.getsockname()[1]}"}
    site.tables += table(
        "mqtt.bridge", keys | {"filters": ["#"], "ssl.ca.location": site.authority}
    )

    def negotiate(context):
        plain = socket.create_connection(("127.0.0.1", site.ports["mqtt"]), PATIENCE_SECONDS)
        with context.wrap_socket(plain, server_hostname="localhost") as connection:
            return connection.cipher()[0]

    with listener, site:
        with server.wrap_socket(listener.accept()[0], server_side=True) as uplink:
            assert cipher in uplink.cipher()[0]
        client = site.context()
        assert cipher in negotiate(client)
        client.maximum_version = ssl.TLSVersion.TLSv1_2
        assert cipher in negotiate(client)
        client.set_ciphers("ECDHE+AESGCM")
        assert "AES" in negotiate(client)
