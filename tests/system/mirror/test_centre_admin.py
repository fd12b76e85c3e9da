"""`sluice site init --centre-admin` at centres that differ from Sluice."""

import contextlib
import json
import re
import shlex
import socket
import socketserver
import struct
import threading

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.bundled_site import set_password
from support.sasl_proxy import framed, read_frame
from support.secure import table
from support.secure_centre import centre_with_acls

SITE = "plant-7"
OPEN = "allow.everyone.if.no.acl.found=true"
ALTER_CREDENTIALS = struct.pack(">h", 51)
NOT_CONTROLLER = 41
DUPLICATE_RESOURCE = 92


def init(directory, *flags):
    command = ("site", "init", directory / SITE, "--nodes", "gw1", "--centre-admin", "admin")
    return run_sluice(*command, *flags, stdin="secret\n", check=False)


def users_in(centre, command):
    listed = run_sluice(command, "list", "--brokers", centre.bootstrap, "--output=json")
    return {row["user"] for row in json.loads(listed.stdout)}


class Front(socketserver.StreamRequestHandler):
    """Relays requests, except for changes of passwords to which the server gives an error code."""

    def handle(self):
        with contextlib.suppress(OSError), socket.create_connection(self.server.target) as centre:
            responses = centre.makefile("rb")
            while request := read_frame(self.rfile):
                code = self.server.decide(request) if request[:2] == ALTER_CREDENTIALS else None
                if code is None:
                    centre.sendall(framed(request))
                    response = read_frame(responses)
                else:
                    response = request[4:8] + struct.pack(">5xBB7sh3x", 2, 8, SITE.encode(), code)
                self.wfile.write(framed(response))


@pytest.fixture
def front(tmp_path):
    port = free_port()
    keys = {"name": "sites", "protocol": "kafka", "authentication": "sasl"}
    listener = table("listener", keys | {"listen": f"127.0.0.1:{port}"})
    with (
        Broker(tmp_path / "centre", {"super.users": "User:admin"}, listener) as centre,
        socketserver.ThreadingTCPServer(("127.0.0.1", 0), Front) as server,
    ):
        set_password(centre, "admin", "secret")
        server.centre = centre
        server.target = ("127.0.0.1", port)
        server.flags = ("--centre", f"127.0.0.1:{server.server_address[1]}", "--centre-plaintext")
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.mark.default
def test_the_password_goes_to_the_controller(tmp_path, front):
    front.decide = lambda _request: NOT_CONTROLLER
    assert init(tmp_path, *front.flags).returncode == 0
    assert SITE in users_in(front.centre, "user")


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_a_centre_with_a_single_credential_keeps_that_of_the_site(tmp_path, front, mechanism):
    def keep_last(request):
        if request.count(SITE.encode()) > 1:
            return DUPLICATE_RESOURCE
        front.centre.cli("user", "delete", SITE, check=False)
        return None

    front.decide = keep_last
    assert init(tmp_path, *front.flags, "--centre-sasl-mechanism", mechanism).returncode == 0
    users = json.loads(front.centre.cli("user", "list", "--output=json").stdout)
    assert {"user": SITE, "mechanisms": [mechanism]} in users


def test_a_user_that_cannot_log_in_is_no_success(tmp_path, front):
    front.decide = lambda _request: 0
    result = init(tmp_path, *front.flags)
    assert result.returncode == 1 and "the site cannot log in" in result.stderr


def test_a_kafka_that_allows_everyone_is_detected_until_the_advice_is_followed(tmp_path):
    with centre_with_acls(tmp_path / "centre", OPEN, "super.users=User:ANONYMOUS") as centre:
        set_password(centre, "admin", "secret")
        flags = ("--centre", centre.secure_bootstrap, "--centre-ca", centre.files / "authority.pem")
        keys = {"name": "hq", "bootstrap": centre.secure_bootstrap} | centre.keys("SCRAM-SHA-256")
        config = Broker(tmp_path / "gateway", tables=table("mirror", keys)).write_config()

        def doctor():
            return run_sluice("doctor", "--config", config, "--output=json", check=False).stdout

        assert OPEN in doctor() and "create users" in doctor()
        refused = init(tmp_path, *flags)
        assert refused.returncode == 1 and OPEN in refused.stderr
        wait_until(lambda: SITE not in users_in(centre, "user"), "the removal")
        assert not users_in(centre, "acl")

        brokers = ("--brokers", centre.bootstrap)
        run_sluice("acl", "create", "--user", "admin", "--allow", "all", "--cluster", *brokers)
        wait_until(lambda: "can change the topics of others" in doctor(), "half of the remedy")
        [advice] = re.findall(r"`sluice (acl create .*?)`", refused.stderr)
        run_sluice(*shlex.split(advice.replace("ADMIN", "admin")), *brokers)
        wait_until(lambda: OPEN not in doctor(), "the remedy")
        assert f"checked  the login of {SITE}" in init(tmp_path, *flags).stdout
