"""With an open admin port, only commands on the gateway itself get record contents."""

import contextlib
import http.server
import socket
import subprocess
import sys
import threading

import pytest

from support import Broker, free_port, network, run_sluice, wait_until
from support.command import binary
from support.local_socket import HEADER, announced_path, connect
from support.page import request
from support.producers import publish
from support.secure import secret_file

RULES = 'mqtt.rules = "a/# -> a"'
# Forwards each request to loopback, as a reverse proxy on the gateway does.
PROXY = """
import socket, sys
listener = socket.create_server(("0.0.0.0", int(sys.argv[1])))
while True:
    with listener.accept()[0] as client:
        with socket.create_connection(("127.0.0.1", int(sys.argv[2]))) as broker:
            broker.sendall(client.recv(65536))
            client.sendall(broker.makefile("rb").read())
"""


def open_gateway(directory, host="127.0.0.1"):
    broker = Broker(directory, {"mqtt.anonymous": True}, host=host)
    broker.settings["admin.listen"] = f"0.0.0.0:{broker.admin_port}"
    return broker


def wait_for_reading(broker, value):
    publish(broker.mqtt_port, [("plant/pump", value)])
    wait_until(lambda: value in broker.cli("mqtt", "topics").stdout, "the reading")


@pytest.mark.default
def test_a_command_gets_readings_and_a_request_from_loopback_does_not(tmp_path):
    with open_gateway(tmp_path / "a") as first, open_gateway(tmp_path / "b") as second:
        wait_for_reading(first, "first-reading")
        wait_for_reading(second, "second-reading")
        assert "Plot" not in first.cli("mqtt", "topics").stdout
        name = request(first.admin_port, "/mqtt/topics").headers[HEADER]
        for path in ("/mqtt/topics", "/ui/mqtt/topics", "/ui/records?topic=mqtt"):
            refused = request(first.admin_port, path, headers={HEADER: name})
            assert "without a login" in refused.text and "first-reading" not in refused.body
        first.cli("site", "apply", "-", stdin=RULES)
        assert "a/# -> a" in first.cli("site", "export").stdout
        assert first.admin("POST", "/mirrors/hq/pause", as_owner=False)[0] == 403


def test_the_logs_of_a_transform_and_a_restart(tmp_path):
    with open_gateway(tmp_path) as gateway:
        gateway.cli("topic", "create", "raw", "hot")
        deploy = "transform deploy --name hot --builtin filter --var WHERE=a>1 -i raw -o hot"
        gateway.cli(*deploy.split())
        assert request(gateway.admin_port, "/transforms/hot/logs").status == 403
        gateway.cli("transform", "logs", "hot")
        gateway.kill()
        gateway.start()
        wait_for_reading(gateway, "after-the-restart")


def test_another_machine_gets_nothing_directly_or_through_a_proxy(tmp_path):
    if reason := network.why_not():
        pytest.skip(reason)
    with contextlib.closing(network.Network(1)) as plant:
        gateway = open_gateway(tmp_path, plant.address(0))
        gateway.prefix = plant.prefix(0)
        proxy_port = free_port()
        forward = [sys.executable, "-c", PROXY, str(proxy_port), str(gateway.admin_port)]
        with gateway, subprocess.Popen([*gateway.prefix, *forward]) as proxy:
            try:
                for address in ("127.0.0.1", gateway.host):
                    topics = ["mqtt", "topics", "--admin", f"{address}:{gateway.admin_port}"]
                    subprocess.run([*gateway.prefix, binary(), *topics], check=True)
                for port in (gateway.admin_port, proxy_port):
                    admin = ("--admin", f"{gateway.host}:{port}")

                    def is_served(admin=admin):
                        return run_sluice("mqtt", "status", *admin, check=False).returncode == 0

                    wait_until(is_served, "a response")
                    refused = run_sluice("mqtt", "topics", *admin, check=False)
                    assert refused.returncode == 1 and "without a login" in refused.stderr
                    refused = run_sluice("site", "apply", "-", *admin, stdin=RULES, check=False)
                    assert refused.returncode == 1 and "admin.remote.changes" in refused.stderr
            finally:
                proxy.kill()


def test_a_listener_on_loopback_has_no_socket(tmp_path):
    with Broker(tmp_path) as gateway:
        refused = request(gateway.admin_port, "/mqtt/topics", headers={"Host": "rebound.example"})
        assert refused.status == 403 and HEADER not in refused.headers
        assert "Plots: http://" in gateway.cli("mqtt", "topics").stdout


def test_idle_local_clients_delay_no_scrape_and_are_closed(tmp_path):
    with open_gateway(tmp_path) as gateway, contextlib.ExitStack() as stack:
        path = announced_path(gateway.host, gateway.admin_port)
        idle = [stack.enter_context(connect(path)) for _ in range(20)]
        assert request(gateway.admin_port, "/metrics").status == 200
        assert idle[0].recv(1) == b""
        stack.close()
        wait_for_reading(gateway, "afterwards")


@pytest.mark.parametrize(
    ("file", "id_offset", "command", "is_followed"),
    [
        ("sluice.sock", 0, "mqtt topics", True),
        ("sluice.sock", 0, "mirror pause hq", True),
        ("sluice.sock", 1, "mirror pause hq", False),
        ("another-program.sock", 0, "mqtt topics", False),
    ],
)
def test_a_named_socket_gets_no_password(tmp_path_factory, file, id_offset, command, is_followed):
    """Another id is what a command sees behind a tunnel to another gateway."""
    tmp_path, received = tmp_path_factory.mktemp("socket"), []
    path = tmp_path / file

    class Refusing(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(403)
            found = path.stat()
            seconds, nanoseconds = divmod(found.st_mtime_ns + id_offset, 10**9)
            self.send_header(HEADER, f"{path}; id={found.st_ino}-{seconds}-{nanoseconds}")
            self.end_headers()

        def do_POST(self):
            self.do_GET()

    def record(listener):
        with contextlib.suppress(OSError), listener.accept()[0] as connection:
            received.append(connection.recv(4096))

    password = secret_file(tmp_path / "password", "secret")
    with (
        socket.socket(socket.AF_UNIX) as listener,
        http.server.ThreadingHTTPServer(("127.0.0.1", 0), Refusing) as server,
    ):
        listener.bind(str(path))
        listener.listen()
        threading.Thread(target=record, args=[listener], daemon=True).start()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        login = ("--username", "ada", "--password-file", password)
        admin = f"127.0.0.1:{server.server_port}"
        result = run_sluice(*command.split(), "--admin", admin, *login, check=False)
        server.shutdown()
        listener.shutdown(socket.SHUT_RDWR)
    assert result.returncode == 1 and bool(received) == is_followed
    assert b"Authorization" not in b"".join(received)
