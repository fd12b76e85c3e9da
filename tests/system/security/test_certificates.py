"""Renewal, reloading, expiry and revocation of certificates, and the forms of other authorities."""

import contextlib
import http.client
import json
import re
import shutil
import socket
import ssl
import subprocess
import time

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.s3 import Bucket
from support.secure import PASSWORD, SecureConnection, SecureMqtt, Site, table

SHORT_TIMEOUTS = {"SLUICE_TEST_TIMEOUT_DIVISOR": "5"}
DISCONNECT, NOT_AUTHORIZED = 14, 0x87
EXPIRY = "sluice_certificate_expiry_time_seconds"
SERVER, CLIENT = "subjectAltName=DNS:localhost,IP:127.0.0.1", "extendedKeyUsage=clientAuth"
P256, P521 = (f"ec -pkeyopt ec_paramgen_curve:{curve}" for curve in ("P-256", "P-521"))


class Authority:
    """OpenSSL as a foreign authority. Its own certificate has the name `ca`."""

    def __init__(self, directory, key=P256):
        self.directory = directory
        directory.mkdir(exist_ok=True)
        line = f"req -x509 -newkey {key} -nodes -keyout ca.key -subj /CN=ca -out ca.pem"
        # Python's client refuses an authority without a key usage.
        self.openssl(f"{line} -addext keyUsage=critical,keyCertSign,cRLSign")
        self.file = directory / "ca.pem"

    def openssl(self, line):
        return subprocess.check_output(
            ["openssl", *line.split()], cwd=self.directory, stderr=subprocess.PIPE, text=True
        )

    def sign(self, name, extension, key=P256, issuer="ca", days=90):
        (self.directory / "extension").write_text(extension)
        self.openssl(f"req -newkey {key} -nodes -keyout {name}.key -subj /CN={name} -out request")
        line = f"x509 -req -in request -CA {issuer}.pem -CAkey {issuer}.key -days {days}"
        self.openssl(f"{line} -out {name}.pem" + (" -extfile extension" if extension else ""))
        if not extension and "Version: 1" not in self.openssl(f"x509 -text -in {name}.pem"):
            pytest.skip("this OpenSSL writes no version 1 certificates")
        return self.directory / f"{name}.pem", self.directory / f"{name}.key"

    def revoke(self, name):
        """A list of version 1 in DER, which is overdue after a second."""
        (self.directory / "index").touch()
        (self.directory / "conf").write_text("[ca]\ndefault_ca=a\n[a]\ndatabase=index\n")
        line = "ca -config conf -cert ca.pem -keyfile ca.key -md sha256"
        self.openssl(f"{line} -revoke {name}.pem")
        self.openssl(f"{line} -gencrl -crlsec 1 -out list.pem")
        self.openssl("crl -in list.pem -outform der -out list.crl")
        return self.directory / "list.crl"


def listener(pair, port=None, **keys):
    own = {"name": "plant", "listen": f"127.0.0.1:{port or free_port()}", "authentication": "none"}
    return table("listener", {**own, "tls.certificate": pair[0], "tls.key": pair[1], **keys})


def config_check(directory, tables):
    (directory / "checked.toml").write_text(tables)
    return run_sluice("config", "check", directory / "checked.toml", check=False)


@contextlib.contextmanager
def running(broker):
    broker.start(variables=SHORT_TIMEOUTS)
    try:
        yield broker
    finally:
        broker.kill()


def is_served(address, authority, pair=None):
    context = ssl.create_default_context(cafile=authority)
    if pair:
        context.load_cert_chain(*pair)
    with contextlib.suppress(OSError), SecureConnection(address, context) as client:
        return client.raw(18, 0, b"") is not None
    return False


def finding(broker, name, *command):
    report = json.loads(broker.cli(*command or ["status"], "--output", "json", check=False).stdout)
    return next((one for one in report["checks"] if one["name"] == name), None)


@pytest.mark.default
def test_a_renewal_keeps_the_host_names_until_they_are_removed(tmp_path):
    def renew(*flags):
        run_sluice("tls", "init", tmp_path, "--renew", *flags)
        line = ["openssl", "x509", "-noout", "-ext", "subjectAltName", "-in", "gateway.pem"]
        return subprocess.check_output(line, cwd=tmp_path, text=True)

    run_sluice("tls", "init", tmp_path, "--host", "gateway.example", "--host", "2001:db8::7")
    (tmp_path / "gateway.key").chmod(0o640)
    names = renew("--host", "192.0.2.7")
    assert all(one in names for one in ("DNS:gateway.example", "2001:DB8:", "192.0.2.7")), names
    assert (tmp_path / "gateway.key").stat().st_mode & 0o777 == 0o640
    names = renew("--remove-host", "gateway.example")
    assert "gateway.example" not in names and names.count("IP Address:192.0.2.7") == 1
    # Mbed TLS 2 compares an address only with the DNS names.
    assert names.count("DNS:192.0.2.7") == 1
    assert "192.0.2.7" not in renew("--remove-host", "192.0.2.7")


def test_a_failed_reload_is_reported_until_the_file_is_corrected(tmp_path):
    with running(Site(tmp_path)) as site:
        before = site.metrics().total(EXPIRY, owner="listener sasl")
        key = site.tls / "gateway.key"
        key.chmod(0o644)
        assert "listener" in wait_until(lambda: finding(site, "TLS reload"), "it")["detail"]
        other = shutil.copytree(site.tls, tmp_path / "other")
        run_sluice("tls", "init", other, "--renew", "--days", "99")
        for name in ("gateway.key", "gateway.pem"):
            (site.tls / name).write_bytes((other / name).read_bytes())
        time.sleep(2)
        assert site.metrics().total(EXPIRY, owner="listener sasl") == before
        key.chmod(0o600)
        wait_until(lambda: not finding(site, "TLS reload"), "the reload")
        assert finding(site, "certificates")["detail"] == "valid for 98 days"
        assert site.log().count("(listener sasl)") == 1


@pytest.mark.parametrize(
    ("days", "verdict", "words"),
    [
        (0, "failed", "has expired"),
        pytest.param(30, "warning", "expires in 30 days", marks=pytest.mark.default),
    ],
)
def test_an_expiry_shows_everywhere(tmp_path, days, verdict, words):
    authority = Authority(tmp_path)
    pair = authority.sign("gateway", SERVER, days=days)
    time.sleep(0 if days else 2)
    problem = f"tls.certificate of listener plant {words}"
    with Broker(tmp_path / "centre") as centre:
        mirror = {"name": "hq", "bootstrap": centre.bootstrap, "status.interval": "1s"}
        broker = Broker(tmp_path / "site", tables=listener(pair) + table("mirror", mirror))
        doctor = ("doctor", "--config", broker.config_file)
        with running(broker):
            for command in (("status",), doctor):
                found = finding(broker, "certificates", *command)
                assert found["status"] == verdict and problem in found["detail"]
            assert problem in broker.log()
            assert problem in broker.admin("GET", "/")[1]
            left = broker.metrics().total(EXPIRY, key="tls.certificate") - time.time()
            assert round(left / 86400) == days
            wait_until(
                lambda: (
                    problem in centre.cli("fleet", "status", "--output", "json", check=False).stdout
                ),
                "the record",
            )
    assert problem in finding(broker, "certificates", *doctor)["detail"]


def test_the_renewed_certificate_of_a_mirror_applies_without_a_restart(tmp_path):
    authority, port = Authority(tmp_path), free_port()
    tables = listener(authority.sign("centre", SERVER), port, **{"tls.client.ca": authority.file})
    certificate, key = authority.sign("gateway", CLIENT, days=0)
    time.sleep(2)
    mirror = {"name": "hq", "bootstrap": f"localhost:{port}", "security.protocol": "SSL"}
    mirror |= {"ssl.ca.location": authority.file, "ssl.certificate.location": certificate}
    mirror |= {"ssl.key.location": key, "topics": "t", "status.interval": "1s"}
    gateway = Broker(tmp_path / "gateway", tables=table("mirror", mirror))
    with Broker(tmp_path / "centre", tables=tables) as centre, running(gateway):
        assert "of mirror hq has expired" in finding(gateway, "certificates")["detail"]
        wait_until(lambda: "certificate has expired" in centre.log(), "the refusal")
        authority.sign("gateway", CLIENT)
        wait_until(lambda: "sluice-fleet" in centre.cli("topic", "list").stdout, "the mirror")
        assert "has expired" not in finding(gateway, "certificates")["detail"]


@pytest.mark.parametrize(
    ("key", "extension", "cause"),
    [
        pytest.param(P521, SERVER, "own.key: a P-521 key is not", marks=pytest.mark.default),
        ("rsa-pss", SERVER, "own.key: an RSA-PSS key is not supported"),
        ("ed448", SERVER, "own.key: an Ed448 key is not supported"),
        ("rsa:1024", SERVER, "RSA with 2048 to 4096 bits"),
        (P256, "", "own.pem: the certificate is X.509 version 1"),
    ],
)
def test_an_unusable_own_certificate_is_refused_with_the_cause(tmp_path, key, extension, cause):
    authority = Authority(tmp_path)
    pair = authority.sign("own", extension, key)
    assert cause in config_check(tmp_path, listener(pair)).stderr
    flags = ["--tls-ca", authority.file, "--tls-certificate", pair[0], "--tls-key", pair[1]]
    flags += ["--brokers", f"127.0.0.1:{free_port()}"]
    assert cause in run_sluice("topic", "list", *flags, check=False).stderr


@pytest.mark.default
@pytest.mark.parametrize(("curve", "is_pkcs8"), [("P-256", True), ("P-384", False)])
def test_an_ec_key_needs_no_public_half(tmp_path, curve, is_pkcs8):
    authority, port = Authority(tmp_path), free_port()

    def sign(name, curve):
        pair = authority.sign(name, SERVER, f"ec -pkeyopt ec_paramgen_curve:{curve}")
        authority.openssl(f"ec -in {name}.key -no_public -out half")
        form = "pkcs8 -topk8 -nocrypt" if is_pkcs8 else "ec -no_public"
        authority.openssl(f"{form} -in half -out {name}.key")
        return pair

    own, other = sign("own", curve), sign("other", curve)
    own[0].write_text(authority.file.read_text() + own[0].read_text())
    with Broker(tmp_path, tables=listener(own, port, **{"tls.client.ca": authority.file})):
        flags = ["--tls-ca", authority.file, "--tls-certificate", other[0], "--tls-key", other[1]]
        run_sluice("topic", "list", "--brokers", f"localhost:{port}", *flags)
    for pair, cause in [
        ((own[0], other[1]), "belongs to no certificate"),
        (sign("large", "P-521"), "a P-521 key is not supported"),
        (sign("koblitz", "secp256k1"), "a secp256k1 key is not supported"),
    ]:
        assert cause in config_check(tmp_path, listener(pair)).stderr


@pytest.mark.parametrize("store_type", ["JKS", "JCEKS"])
def test_the_conversion_that_the_error_names_makes_a_java_keystore_work(tmp_path, store_type):
    def run(line):
        subprocess.run(line.split(), cwd=tmp_path, check=True, capture_output=True)

    store, port = tmp_path / "gateway.jks", free_port()
    run(
        f"keytool -genkeypair -keyalg EC -dname CN=gateway -ext san=dns:localhost -keystore {store}"
        f" -storetype {store_type} -storepass secret -keypass secret"
    )
    error = config_check(tmp_path, listener((store, store))).stderr
    export, convert = re.findall(r"`(.*?)`", error)
    run(export.replace("FILE", str(store)) + " -srcstorepass secret -deststorepass secret")
    run(convert + " -passin pass:secret")
    pem = tmp_path / "store.pem"
    with Broker(tmp_path, tables=listener((pem, pem), port)):
        assert is_served(f"127.0.0.1:{port}", pem)


@pytest.mark.default
def test_a_chain_in_reverse_order_works_on_both_sides(tmp_path):
    authority, port = Authority(tmp_path), free_port()
    middle, _ = authority.sign("middle", "basicConstraints=critical,CA:TRUE")
    own, client = (authority.sign(*one, issuer="middle") for one in [("a", SERVER), ("b", CLIENT)])
    for file, _ in (own, client):
        file.write_text(authority.file.read_text() + middle.read_text() + file.read_text())
    assert (
        "belongs to no certificate" in config_check(tmp_path, listener((own[0], client[1]))).stderr
    )
    with Broker(tmp_path, tables=listener(own, port, **{"tls.client.ca": authority.file})):
        flags = ["--tls-ca", authority.file, "--tls-certificate", client[0], "--tls-key", client[1]]
        run_sluice("topic", "list", "--brokers", f"localhost:{port}", *flags)


@pytest.mark.parametrize(
    ("authority_key", "key", "extension", "cause"),
    [
        (P256, P256, "", "is X.509 version 1"),
        (P256, P521, f"{SERVER}\n{CLIENT},serverAuth", "P-521"),
        (P256, "rsa-pss", f"{SERVER}\n{CLIENT},serverAuth", "RSA-PSS"),
        (P521, P256, f"{SERVER}\n{CLIENT},serverAuth", "its authority has an unsupported key"),
    ],
)
def test_an_unusable_certificate_of_a_peer_is_explained(
    tmp_path, authority_key, key, extension, cause
):
    foreign, port = Authority(tmp_path / "foreign", authority_key), free_port()
    pair = foreign.sign("peer", extension, key)
    authority = Authority(tmp_path)
    tables = listener(authority.sign("own", SERVER), port, **{"tls.client.ca": foreign.file})
    with Broker(tmp_path, tables=tables) as broker:
        assert ("the authority has a P-521 key" in broker.log()) == (authority_key == P521)
        assert not is_served(f"127.0.0.1:{port}", authority.file, pair)
        wait_until(lambda: cause in broker.log().partition("on plant: ")[2], "the cause")
    address = f"127.0.0.1:{free_port()}"
    line = ["openssl", "s_server", "-www", "-accept", address, "-cert", pair[0], "-key", pair[1]]
    with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as server:
        try:
            assert b"ACCEPT\n" in server.stdout
            flags = ["--admin", f"https://{address}", "--tls-ca", foreign.file]
            assert cause in run_sluice("mqtt", "status", *flags, check=False).stderr
        finally:
            server.kill()


@pytest.mark.default
def test_an_https_address_turns_tls_on(site):
    site.allow("ada", "all", "--cluster")
    variables = {"SLUICE_USERNAME": "ada", "SLUICE_PASSWORD": PASSWORD}
    variables |= {"SSL_CERT_FILE": str(site.authority)}
    address = f"https://{site.address('admin')}/"
    run_sluice("mqtt", "status", "--admin", address, variables=variables)
    status = run_sluice("status", variables={**variables, "SLUICE_ADMIN": address}, check=False)
    assert "ready and accepting records" in status.stdout


def test_the_list_of_another_authority_applies_and_a_forged_one_is_refused(tmp_path):
    authority, port = Authority(tmp_path), free_port()
    own, good, bad = (authority.sign(*one) for one in [("a", SERVER), ("b", CLIENT), ("c", CLIENT)])
    namesake = Authority(tmp_path / "namesake")
    namesake.sign("d", CLIENT)
    keys = {"tls.client.ca": authority.file, "tls.client.crl": namesake.revoke("d")}
    assert "signature of a list is wrong" in config_check(tmp_path, listener(own, **keys)).stderr
    keys["tls.client.crl"] = authority.revoke("c")
    time.sleep(2)
    with Broker(tmp_path, tables=listener(own, port, **keys)) as broker:
        assert is_served(f"127.0.0.1:{port}", authority.file, good)
        assert not is_served(f"127.0.0.1:{port}", authority.file, bad)
        wait_until(lambda: "certificate is revoked" in broker.log(), "the cause")


def test_revoking_a_client_covers_its_replaced_certificates_and_no_later_one(tmp_path):
    site = Site(tmp_path)
    stolen = [shutil.copy(file, tmp_path) for file in site.certificate("ada")]
    run_sluice("tls", "init", site.tls, "--renew", "--client", "ada")
    run_sluice("tls", "revoke", site.tls, "--client", "ada")
    assert "is revoked" in run_sluice("tls", "init", site.tls, "--client", "ada").stderr
    run_sluice("tls", "init", site.tls, "--renew", "--client", "ada")
    run_sluice("tls", "revoke", site.tls, "--certificate", site.certificate("root")[0])
    for flags in (["--client", "eve"], ["--certificate", Authority(tmp_path / "other").file]):
        assert run_sluice("tls", "revoke", site.tls, *flags, check=False).returncode == 1
    with site:
        pairs = (stolen, site.certificate("root"), site.certificate("ada"))
        served = [is_served(site.address("mtls"), site.authority, pair) for pair in pairs]
        assert served == [False, False, True]


def test_a_revocation_applies_while_the_key_of_the_gateway_fails_to_load(tmp_path):
    with running(Site(tmp_path)) as site:
        stolen = SecureMqtt(site, "root", certified=True)
        (site.tls / "gateway.key").chmod(0o644)
        wait_until(lambda: "failed to reload TLS files" in site.log(), "the failed reload")
        run_sluice("tls", "revoke", site.tls, "--client", "root")
        assert stolen.ends_with(20) == NOT_AUTHORIZED
        address, authority = site.address("mtls"), site.authority
        wait_until(lambda: not is_served(address, authority, site.certificate("root")), "a refusal")
        assert is_served(address, authority, site.certificate("ada"))
        assert finding(site, "TLS reload")


@pytest.mark.default
def test_a_revocation_closes_connections_and_no_session_is_resumed(tmp_path):
    def metrics():
        admin.request("GET", "/metrics")
        with admin.getresponse() as response:
            return response.read()

    with running(Site(tmp_path, {"shards": 2, "memory": "256M"})) as site:
        site.allow("ada", "all", "--mqtt", "#")
        context, address = site.context("root"), site.address("mtls")
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        stolen = [SecureConnection(address, one) for one in (context, site.context("root"))]
        assert all(one.ask("Metadata", 1, topics=[]).brokers for one in stolen)
        assert not any(one.socket.session.has_ticket for one in stolen)
        session = stolen[0].socket.session
        sensor, other = (SecureMqtt(site, user, certified=True) for user in ("root", "ada"))
        admin = http.client.HTTPSConnection(site.address("admin-mtls"), context=context)
        assert b"sluice_" in metrics()
        run_sluice("tls", "revoke", site.tls, "--client", "root")
        assert all(one.is_closed() for one in stolen)
        kind, _, body = sensor.receive()
        assert (kind, body[0]) == (DISCONNECT, NOT_AUTHORIZED)
        wait_until(lambda: 'listener="admin-mtls" revoked=1' in site.log(), "the reload")
        with pytest.raises(OSError):
            metrics()
        with (
            socket.create_connection((site.host, site.ports["mtls"])) as plain,
            pytest.raises(ssl.SSLError, match="REVOKED"),
        ):
            context.wrap_socket(plain, server_hostname="localhost", session=session)
        assert other.subscribe(1, ("a", 0)) == [0]


def test_an_expired_certificate_of_a_bucket_is_reported_until_it_is_renewed(tmp_path):
    authority = Authority(tmp_path / "authority")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.file)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(*authority.sign("store", SERVER))
    certificate, key = authority.sign("gateway", CLIENT, days=-1)
    files = {"ca": authority.file, "certificate": certificate, "key": key}
    settings = {f"tier.ssl.{name}.location": str(file) for name, file in files.items()}
    with (
        Bucket(tmp_path, tls=context) as bucket,
        running(Broker(tmp_path, bucket.settings | settings)) as gateway,
    ):
        gateway.cli("produce", "readings", stdin="21.5\n")
        assert "of tiered storage has expired" in finding(gateway, "certificates")["detail"]
        assert not bucket.objects
        authority.sign("gateway", CLIENT)
        wait_until(lambda: bucket.objects, "the claim")
        wait_until(lambda: "has expired" not in gateway.status_text(), "the verdict")
