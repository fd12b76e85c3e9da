"""A mirror that goes through an HTTP proxy and logs in with a bearer token."""

import base64
import contextlib
import http.server
import json
import select
import socket
import ssl
import threading
import time

import pytest

from support import Broker, run_sluice, wait_until
from support.kafka import Connection
from support.secure import Site, secret_file, table
from support.secure_centre import MECHANISMS, SecureCentre


class Handler(http.server.BaseHTTPRequestHandler):
    """A proxy for loopback targets, and a token endpoint."""

    def do_CONNECT(self):
        self.server.requests.append(self.path)
        host, port = self.path.rsplit(":", 1)
        if self.headers["Proxy-Authorization"] != basic("gateway:tunnel") or host != "127.0.0.1":
            self.send_error(407)
            return
        with socket.create_connection((host, int(port))) as target, contextlib.suppress(OSError):
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            ends = {self.connection: target, target: self.connection}
            while True:
                source = select.select(list(ends), [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                ends[source].sendall(data)

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.requests.append(body)
        is_known = self.headers["Authorization"] == basic("gateway:a%2Bb")
        answer = (
            {"access_token": token(6), "expires_in": 6} if is_known else {"error": "invalid_client"}
        )
        self.send_response(200 if is_known else 401)
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    def log_message(self, *_):
        pass


def basic(login):
    return "Basic " + base64.b64encode(login.encode()).decode()


def token(seconds):
    """An unsigned JWT, which Kafka's default validator accepts."""
    claims = {"sub": "gateway", "iat": time.time(), "exp": time.time() + seconds}
    parts = (
        base64.urlsafe_b64encode(json.dumps(one).encode()) for one in ({"alg": "none"}, claims)
    )
    return ".".join(part.decode().rstrip("=") for part in parts) + "."


@contextlib.contextmanager
def serving(context=None):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if context:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        server.requests, server.address = [], f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def proxy_keys(proxy, directory, password="tunnel"):
    file = secret_file(directory / "proxy-password", password)
    return {
        "proxy.url": f"http://{proxy.address}",
        "proxy.username": "gateway",
        "proxy.password.file": file,
    }


def gateway(directory, keys):
    keys = {"name": "hq", "target": directory.name, "linger.ms": 0, **keys}
    return Broker(directory, tables=table("mirror", keys))


def forward(broker, bootstrap, value):
    """Produces at the gateway and waits until the record is at the centre."""
    broker.cli("produce", "t", stdin=value + "\n")
    target = broker.data_dir.parent.name

    def has_arrived():
        with Connection(bootstrap) as centre, contextlib.suppress(AssertionError):
            return value.encode() in [one.value for one in centre.read(target)]

    wait_until(has_arrived, f"{value} at the centre")


@pytest.fixture
def site(tmp_path):
    """A remote cluster with the user `ada`."""
    with Site(tmp_path / "site") as site:
        site.add_user("ada")
        yield site


@pytest.mark.default
def test_tls_and_scram_pass_through_a_proxy_and_its_refusal_is_shown(site, tmp_path):
    site.allow("ada", "all", "--topic", "*")
    keys = {
        "bootstrap": site.address("sasl"),
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": site.authority,
    }
    keys |= {
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "ada",
        "sasl.password.file": site.password_file,
    }
    with serving() as proxy:
        with gateway(tmp_path / "refused", keys | proxy_keys(proxy, tmp_path, "wrong")) as broker:
            broker.cli("produce", "t", stdin="one\n")
            wait_until(lambda: "HTTP 407" in broker.admin("GET", "/mirrors")[1], "the refusal")
        with gateway(tmp_path / "allowed", keys | proxy_keys(proxy, tmp_path)) as broker:
            forward(broker, site.bootstrap, "one")
            assert (
                "may write to"
                in broker.cli("doctor", "--config", broker.config_file, check=False).stdout
            )
        assert set(proxy.requests) == {site.address("sasl")}


def test_bearer_tokens_are_fetched_and_renewed_for_apache_kafka(tmp_path):
    centre = SecureCentre(tmp_path)
    module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(centre.files / "centre.pem", centre.files / "centre.key")
    with contextlib.ExitStack() as stack:
        stack.callback(centre.stop)
        centre.start(
            "sasl.enabled.mechanisms=OAUTHBEARER",
            f"listener.name.sasl_ssl.oauthbearer.sasl.jaas.config={module} required "
            'unsecuredLoginStringClaim_sub="kafka";',
        )
        server, proxy = stack.enter_context(serving(context)), stack.enter_context(serving())
        keys = {
            key: value
            for key, value in centre.keys("OAUTHBEARER").items()
            if key not in {"sasl.username", "sasl.password.file"}
        }
        keys["bootstrap"] = centre.secure_bootstrap
        secret = secret_file(tmp_path / "secret", "wrong")
        client = {
            "sasl.oauthbearer.token.endpoint.url": f"https://{server.address}/token",
            "sasl.oauthbearer.client.id": "gateway",
            "sasl.oauthbearer.client.secret.file": secret,
            "sasl.oauthbearer.scope": "kafka write",
            "sasl.oauthbearer.extensions": ["pool=7"],
            "sasl.oauthbearer.ssl.ca.location": centre.files / "authority.pem",
        }
        with gateway(tmp_path / "client", keys | client | proxy_keys(proxy, tmp_path)) as broker:
            broker.cli("produce", "t", stdin="zero\n")
            wait_until(
                lambda: "invalid_client" in broker.admin("GET", "/mirrors")[1], "the refusal"
            )
            secret_file(secret, "a+b")
            forward(broker, centre.bootstrap, "one")
            # The token expires once while the mirror is idle, and once while it is busy.
            time.sleep(7)
            fetched = len(server.requests)
            for number in range(10):
                forward(broker, centre.bootstrap, f"record {number}")
                time.sleep(1)
            assert len(server.requests) >= fetched + 2
            assert "eyJ" not in broker.log()
        assert set(server.requests) == {b"grant_type=client_credentials&scope=kafka%20write"}
        assert server.address in proxy.requests
        file = secret_file(tmp_path / "token", token(-60))
        with gateway(tmp_path / "file", keys | {"sasl.oauthbearer.token.file": file}) as broker:
            broker.cli("produce", "t", stdin="zero\n")
            wait_until(lambda: "invalid_token" in broker.admin("GET", "/mirrors")[1], "the refusal")
            secret_file(file, token(600))
            forward(broker, centre.bootstrap, "one")


def test_the_fleet_commands_log_in_by_every_mechanism_of_a_mirror(tmp_path):
    centre = SecureCentre(tmp_path)
    module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
    run_sluice("fleet", "key", tmp_path / "key")
    # It waits for longer than a session lasts.
    command = ["fleet", "get", "site", "absent", "--key", tmp_path / "key", "--timeout=8s"]
    command += ["--brokers", centre.secure_bootstrap, "--tls-ca", centre.files / "authority.pem"]
    command += ["--tls-certificate", centre.files / "gateway.pem"]
    command += ["--tls-key", centre.files / "gateway.key"]
    with contextlib.ExitStack() as stack:
        stack.callback(centre.stop)
        centre.start(
            "sasl.enabled.mechanisms=OAUTHBEARER," + ",".join(MECHANISMS),
            f"listener.name.sasl_ssl.oauthbearer.sasl.jaas.config={module} required "
            'unsecuredLoginStringClaim_sub="kafka";',
        )
        server = stack.enter_context(serving())
        client = ["--oauth-token-url", f"http://{server.address}/token"]
        client += ["--oauth-client-id", "gateway", "--oauth-extensions", "pool=7"]
        client += ["--oauth-client-secret-file", secret_file(tmp_path / "secret", "a+b")]
        user = ["--username", "gateway", "--password-file", centre.password_file]
        for login in (
            ["--oauth-token-file", secret_file(tmp_path / "token", token(600))],
            client,
            *([*user, "--sasl-mechanism", mechanism] for mechanism in MECHANISMS),
        ):
            assert "absent: no result" in run_sluice(*command, *login, check=False).stderr
        expired = ["--oauth-token-file", secret_file(tmp_path / "token", token(-60))]
        assert "login with a token" in run_sluice(*command, *expired, check=False).stderr
