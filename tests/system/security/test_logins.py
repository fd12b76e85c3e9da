"""TLS, SASL, the admin listener and the command line."""

import contextlib
import json
import re
import socket
import ssl
import struct
import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.kafka import Record, batch
from support.secure import HASHES, PASSWORD, SecureConnection, SecureMqtt, Site, secret_file, table
from support.wall_clock import WallClock

AUTHENTICATION_FAILED, UNSUPPORTED_MECHANISM = 58, 33
ROOT = Path(__file__).resolve().parents[3]
SHORT_TIMEOUTS = {"SLUICE_TEST_TIMEOUT_DIVISOR": "5"}


@pytest.mark.default
def test_every_mechanism_takes_only_the_right_password(site):
    for mechanism in HASHES:
        for version in (0, 1):
            with SecureConnection(site.address("scram")) as client:
                assert client.scram("ada", PASSWORD, mechanism, version) == 0
                assert client.ask("Metadata", 1, topics=[]).brokers[0].port == site.ports["scram"]
    for tls_version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        context = site.context()
        context.minimum_version = context.maximum_version = tls_version
        with SecureConnection(site.address("sasl"), context) as client:
            assert client.plain("ada", PASSWORD) == 0
    with SecureConnection(site.address("sasl"), site.context()) as client:
        assert client.plain("ada", "wrong") == AUTHENTICATION_FAILED
        assert client.is_closed()
    with SecureConnection(site.address("scram")) as client:
        assert client.plain("ada", PASSWORD) == UNSUPPORTED_MECHANISM
    with SecureConnection(site.address("scram")) as client:
        client.send("Metadata", 1, topics=None)
        assert client.is_closed()


@pytest.mark.default
def test_an_unknown_user_looks_like_a_wrong_password_and_both_are_delayed(site):
    def attempt(user):
        with SecureConnection(site.address("scram")) as client:
            code = client.scram(user, "wrong")
            return code, client.message, client.challenge["i"], client.challenge["s"]

    start = time.monotonic()
    known, unknown, _ = attempt("ada"), attempt("eve"), attempt("eve")
    assert time.monotonic() - start >= 0.1 + 0.2 + 0.4
    assert known[:3] == unknown[:3]
    assert known[0] == AUTHENTICATION_FAILED
    assert len(known[3]) == len(unknown[3])
    site.stop()
    site.start()
    assert attempt("eve") == unknown
    site.kafka("ada").socket.close()


@pytest.mark.default
def test_a_certificate_names_the_user_and_one_of_another_site_is_refused(site, tmp_path):
    site.cli("topic", "create", "t")
    records = batch([Record(None, bytes(range(256)) * 3000, 1_700_000_000_000)])
    with SecureConnection(site.address("mtls"), site.context("ada")) as ada:
        assert ada.try_produce("t", 0, records).error_code == 29
    with SecureConnection(site.address("mtls"), site.context("root")) as root:
        root.produce("t", 0, records)
        assert [one.value for one in root.read("t")] == [bytes(range(256)) * 3000]
    run_sluice("tls", "init", tmp_path / "other", "--client", "root")
    foreign = site.context()
    foreign.load_cert_chain(
        tmp_path / "other/clients/root.pem", tmp_path / "other/clients/root.key"
    )
    for context in (foreign, site.context()):
        with (
            contextlib.suppress(ssl.SSLError, ConnectionError),
            SecureConnection(site.address("mtls"), context) as client,
        ):
            client.send("Metadata", 1, topics=None)
            assert client.is_closed()
    site.audited(event="login_failed", mechanism="TLS", listener="mtls")


def test_a_password_is_hashed_once_and_ends_with_its_change_or_its_user(site):
    def hasher_wakes():
        threads = Path(f"/proc/{site.process.pid}/task").glob("*/status")
        texts = (text for text in map(Path.read_text, threads) if "-passw" in text)
        return sum(int(re.search(r"\svoluntary_ctxt_switches:\s(\d+)", text)[1]) for text in texts)

    def is_accepted(password):
        return SecureMqtt(site, "ada", password=password).code == 0

    assert is_accepted(PASSWORD)
    before = wait_until(hasher_wakes, "the thread that hashes")
    assert all(is_accepted(PASSWORD) for _ in range(20))
    assert hasher_wakes() - before < 5
    assert not is_accepted("new")
    site.add_user("ada", "new")
    assert not is_accepted(PASSWORD) and is_accepted("new")
    site.cli("user", "delete", "ada")
    assert not is_accepted("new")


def test_no_password_goes_to_a_remote_admin_listener_in_clear_text(site):
    # The wildcard address is not loopback, and a connection to it stays on this machine.
    flags = ["--admin", f"0.0.0.0:{site.ports['admin']}", "--username", "ada"]
    flags += ["--password-file", site.password_file]
    assert "clear text" in run_sluice("mqtt", "status", *flags, check=False).stderr


def test_silent_connections_do_not_lock_out_the_operator(tmp_path):
    with Site(tmp_path, {"max.connections": 100}) as site, contextlib.ExitStack() as stack:
        for _ in range(150):
            stack.enter_context(socket.create_connection((site.host, site.ports["sasl"])))
        wait_until(lambda: "too many logins" in site.log(), "the refusals")
        site.cli("topic", "create", "t")


def test_new_certificates_apply_without_dropping_connections(tmp_path):
    def presented():
        with SecureConnection(site.address("sasl"), site.context()) as client:
            return client.socket.getpeercert()["serialNumber"]

    site = Site(tmp_path)
    site.start(variables=SHORT_TIMEOUTS)
    try:
        first = presented()
        with SecureConnection(site.address("mtls"), site.context("root")) as old:
            (site.tls / "gateway.pem").write_text("not a certificate\n")
            wait_until(lambda: "keeping the previous ones" in site.log(), "the warning")
            assert presented() == first
            run_sluice("tls", "init", site.tls, "--renew")
            wait_until(lambda: presented() != first, "the new certificate")
            assert old.ask("Metadata", 1, topics=[]).brokers
    finally:
        site.kill()


def test_a_connection_is_small_and_short_before_its_login(tmp_path):
    site = Site(tmp_path)
    site.start(variables=SHORT_TIMEOUTS)
    try:
        with SecureConnection(site.address("scram")) as large:
            large.socket.sendall(struct.pack(">i", 8193))
            assert large.is_closed()
        assert "too large" in site.audited(event="login_failed")["reason"]
        stalled = []
        for listener in ("scram", "sasl", "mqtt"):
            for start in (b"", b"\x16"):
                stalled.append(socket.create_connection((site.host, site.ports[listener]), 60))
                stalled[-1].sendall(start)
        assert [one.recv(100) for one in stalled] == [b""] * len(stalled)
    finally:
        site.kill()


def test_certificates_of_tls_init_work_when_the_clock_is_in_1970(tmp_path):
    clock = WallClock(tmp_path)
    clock.set(60 - time.time())
    site = Site(tmp_path / "site")
    made = run_sluice("tls", "init", site.tls, "--client", "early", variables=clock.environment)
    assert "the clock is not set" in made.stderr
    for variables in (clock.environment, None):
        site.start(variables=variables)
        try:
            for user in ("root", "early"):
                with SecureConnection(site.address("mtls"), site.context(user)) as client:
                    assert client.ask("Metadata", 1, topics=[]).brokers
        finally:
            site.kill()


@pytest.mark.default
def test_every_admin_route_needs_a_login_and_a_rule(site):
    source = "".join(path.read_text() for path in (ROOT / "daemon/admin/src").glob("*.rs"))
    routes = []
    for rest in source.split(".route(")[1:]:
        path, handlers = re.match(r'\s*"([^"]+)",\s*(\S+)', rest).groups()
        handlers = handlers.replace("on(both", "get().post()")
        methods = re.findall(r"\b(get|post|put|delete|patch)\(", handlers)
        assert methods, path
        routes += [(path, method) for method in methods]
    routes = {(method.upper(), re.sub(r"\{\w+\}", "x", path)) for path, method in routes}
    public = {("GET", "/healthz"), ("GET", "/readyz")}
    assert [site.https(*route) for route in public] == [200, 200]
    for route in routes - public:
        assert (site.https(*route), site.https(*route, certified="ada")) == (401, 403), route
        assert site.https(*route, certified="root") not in {401, 403}, route
    assert site.https("GET", "/metrics", "ada", "wrong") == 401
    assert site.https("GET", "/metrics", "ada") == 403
    site.allow("ada", "describe", "--cluster")
    assert site.https("GET", "/metrics", "ada") == 200
    for route in {route for route in routes if route[0] != "GET"} | {("GET", "/config")}:
        assert site.https(*route, certified="ada") == 403, route
    site.audited(event="change", user="root", request="POST /mirrors/x/pause", result="404")
    site.audited(event="denied", user="ada", request="GET /config")


@pytest.mark.default
def test_the_command_line_logs_in_by_flags_variables_or_a_profile(site, tmp_path):
    site.allow("ada", "all", "--topic", "t", "--cluster")
    flags = ["--brokers", site.address("sasl"), "--tls-ca", site.authority, "--username", "ada"]
    run_sluice("produce", "t", *flags, "--password-file", site.password_file, stdin="one\n")
    variables = {"SLUICE_PASSWORD": PASSWORD, "SLUICE_SASL_MECHANISM": "PLAIN"}
    assert "t" in run_sluice("topic", "list", *flags, variables=variables).stdout.split()
    profile = tmp_path / "profile.toml"
    profile.write_text(
        f'brokers = "{site.address("mtls")}"\nadmin = "{site.address("admin-mtls")}"\n'
        '[tls]\nca = "tls/ca.pem"\ncertificate = "tls/clients/ada.pem"\n'
        'key = "tls/clients/ada.key"\n'
    )
    assert "ada" in run_sluice("acl", "list", "--profile", profile).stdout
    run_sluice("mqtt", "status", variables={"SLUICE_PROFILE": str(profile)})
    run_sluice("mqtt", "status", "--admin", site.address("admin"), *flags[2:], variables=variables)
    for arguments, cause in [
        (flags[:2], "speaks TLS"),
        (flags[:4], "--username"),
        (flags, "--password-file or SLUICE_PASSWORD"),
        (
            [*flags, "--password-file", secret_file(tmp_path / "wrong", "x")],
            "wrong user name or password",
        ),
    ]:
        assert cause in run_sluice("topic", "list", *arguments, check=False).stderr


@pytest.mark.default
def test_rules_are_created_listed_and_deleted(site):
    def rules(*arguments):
        rows = json.loads(site.cli("acl", *arguments, "--output", "json").stdout)
        return [(one["user"], one["permission"], one["type"], one["name"]) for one in rows]

    site.allow("ada", "read", "--topic", "plant.", "--group", "g", "--prefixed")
    site.cli("acl", "create", "--user", "*", "--deny", "all", "--mqtt", "x/#")
    assert rules("delete", "--group", "g") == [("ada", "Allow", "Group", "g")]
    site.kill()
    site.start()
    assert rules("list") == [("*", "Deny", "Mqtt", "x/#"), ("ada", "Allow", "Topic", "plant.")]
    assert site.cli("acl", "delete", check=False).returncode == 2
    assert site.cli("acl", "delete", "--user", "eve", check=False).returncode == 1


@pytest.mark.default
def test_no_secret_is_in_the_log_the_metrics_the_bundle_or_the_data(tmp_path):
    right, wrong = "canary-right-7d1f", "canary-wrong-93ab"
    with Site(tmp_path, {"log.level": "trace"}) as site:
        site.add_user("root", right)
        for password in (right, wrong):
            with SecureConnection(site.address("sasl"), site.context()) as client:
                assert (client.plain("root", password) == 0) == (password == right)
            assert (SecureMqtt(site, "root", password=password).code == 0) == (password == right)
            assert (site.https("GET", "/mqtt", "root", password) == 200) == (password == right)
        site.audited(event="login_failed", listener="admin")
        site.cli("support-bundle", "--config", site.config_file, tmp_path / "bundle.tar.gz")
        with tarfile.open(tmp_path / "bundle.tar.gz") as bundle:
            texts = [bundle.extractfile(one).read() for one in bundle if one.isfile()]
        texts += [site.admin("GET", path)[1].encode() for path in ("/metrics", "/config")]
        site.stop()
    texts.append(site.log_file.read_bytes())
    texts += [path.read_bytes() for path in site.data_dir.rglob("*") if path.is_file()]
    key = (site.tls / "gateway.key").read_text().splitlines()[2]
    for secret in (right, wrong, key):
        assert not any(secret.encode() in text for text in texts), secret


def test_the_listeners_of_tls_init_are_valid_and_an_open_one_is_a_warning(tmp_path):
    run_sluice("tls", "init", tmp_path / "tls", "--listeners", tmp_path / "listeners.toml")
    run_sluice("config", "check", tmp_path / "listeners.toml")
    keys = {"name": "open", "listen": f"0.0.0.0:{free_port()}", "authentication": "none"}
    with Broker(tmp_path / "broker", tables=table("listener", keys)) as broker:
        assert "has no authentication" in broker.log()
        assert (
            "has no authentication"
            in broker.cli("doctor", "--config", broker.config_file, check=False).stdout
        )
