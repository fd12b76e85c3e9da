"""A single gateway starts although a listener that has served lacks its address or its files."""

import contextlib
import socket
import ssl
import subprocess

import pytest

from support import Broker, network, wait_until
from support.named_cluster import MOUNT
from support.secure import Site


def findings(broker, name):
    checks = broker.admin_json("/status")["checks"]
    return [one["detail"] for one in checks if one["name"] == name]


def wait_until_remembered(broker):
    """The file is written in the background. Without it, the next start fails the test."""
    with contextlib.suppress(TimeoutError):
        wait_until((broker.data_dir / "sluice.addresses").exists, "the stored listeners", 10)


def test_a_damaged_certificate_closes_only_its_listeners(tmp_path):
    site = Site(tmp_path)
    certificate = site.tls / "gateway.pem"
    intact = certificate.read_bytes()
    certificate.write_bytes(b"")
    assert site.try_start() == 2
    certificate.write_bytes(intact)
    with site:
        site.add_user("ada")
        wait_until_remembered(site)
        site.kill()
        certificate.write_bytes(b"")
        site.start()
        site.cli("produce", "readings", stdin="21.5\n")
        assert any("listener sasl refuses" in one for one in findings(site, "listeners"))
        assert site.admin("GET", "/readyz")[0] == 503
        with pytest.raises(ssl.SSLError):
            site.kafka("ada")
        with socket.create_connection((site.host, site.ports["admin"]), 10) as plain:
            plain.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
            with contextlib.suppress(ConnectionResetError):
                assert not plain.recv(16).startswith(b"HTTP")
        certificate.write_bytes(intact)
        wait_until(lambda: not findings(site, "listeners"), "the files to be loaded")
        site.kafka("ada").socket.close()


@pytest.mark.parametrize("host", ["10.77.0.1", "fd77::1"])
def test_a_listener_waits_for_its_interface(tmp_path, host):
    if reason := network.why_not():
        pytest.skip(reason)
    address = f"[{host}]:1883" if ":" in host else f"{host}:1883"
    with contextlib.closing(network.Network(1)) as plant:
        settings = {"mqtt.listen": address, "mqtt.anonymous": True}
        broker = Broker(tmp_path, settings, host=plant.address(0))
        broker.prefix = plant.prefix(0)

        def run(command):
            subprocess.run([*broker.prefix, *command.split()], check=True, timeout=30)

        assert broker.try_start() == 1
        run(f"ip address add {host} dev lo")
        with broker:
            wait_until_remembered(broker)
            broker.kill()
            run(f"ip address del {host} dev lo")
            broker.start()
            broker.cli("produce", "readings", stdin="21.5\n")
            assert "mqtt.listen" in findings(broker, "listeners")[0]
            run(f"ip address add {host} dev lo")
            run(f"mosquitto_pub -h {host} -q 1 -t boiler -m 21.5")
            assert not findings(broker, "listeners")


def test_a_name_does_not_wait_for_an_address_that_it_may_have_left(tmp_path):
    if reason := network.why_not():
        pytest.skip(reason)
    hosts = tmp_path / "hosts"
    hosts.write_text("10.77.0.1 gateway\n")
    (tmp_path / "resolv").write_text("nameserver 127.0.0.1\n")
    with contextlib.closing(network.Network(1)) as plant:
        settings = {"mqtt.listen": "gateway:1883", "mqtt.anonymous": True}
        broker = Broker(tmp_path, settings, host=plant.address(0))
        broker.prefix = [*plant.prefix(0), "unshare", "-m", "sh", "-c", MOUNT, str(tmp_path)]
        change = [*plant.prefix(0), "ip", "address"]
        subprocess.run([*change, "add", "10.77.0.1/32", "dev", "lo"], check=True)
        with broker:
            wait_until_remembered(broker)
            broker.kill()
            subprocess.run([*change, "del", "10.77.0.1/32", "dev", "lo"], check=True)
            for text in ("", "10.77.0.2 gateway\n"):
                hosts.write_text(text)
                assert broker.try_start() == 1
            hosts.write_text("10.77.0.1 gateway\n")
            broker.start()
