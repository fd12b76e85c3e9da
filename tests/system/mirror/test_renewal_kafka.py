"""Each kind of renewal on Apache Kafka, with three nodes, power cuts and an offline site."""

import contextlib
import os
import ssl

import pytest

from support import free_port, run_sluice, wait_until
from support.bundled_site import BundledSite, admit, password_flags, set_password
from support.kafka import batch
from support.loop_disk import LoopDisk
from support.orders import Operator
from support.producers import records_of
from support.secure import SecureConnection
from support.secure_centre import SecureCentre, make_certificate

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="mounts need root")

SITE = "plant-7"
SETTINGS = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
    # Kafka's default: a connection never has to log in again.
    "connections.max.reauth.ms=0",
)
TOPIC_AUTHORIZATION_FAILED = 29


@contextlib.contextmanager
def kafka(directory):
    directory.mkdir()
    centre = SecureCentre(directory)
    try:
        centre.start(*SETTINGS)
        yield centre
    finally:
        centre.stop()


def certificate_flags(centre, name):
    stem = centre.files / name
    return "--centre-certificate", f"{stem}.pem", "--centre-key", f"{stem}.key"


def login_at(centre, operator, name):
    admit(centre, name, "first", name)
    return (
        *("--centre", centre.secure_bootstrap, "--centre-ca", centre.files / "authority.pem"),
        *("--centre-username", name, *password_flags(operator, "first")),
        *certificate_flags(centre, "gateway"),
    )


@pytest.fixture
def operator(tmp_path):
    with kafka(tmp_path / "centre") as centre:
        yield Operator(tmp_path, centre)


@pytest.fixture
def disk(tmp_path):
    disk = LoopDisk(tmp_path, 8192)
    yield disk
    disk.remove()


@pytest.fixture
def site(operator, disk):
    site = BundledSite(operator, SITE, *login_at(operator.centre, operator, SITE), count=3)
    for gateway in site.gateways:
        gateway.settings["data.dir"] = str(disk.mount / gateway.name)
    with site:
        yield site


@pytest.fixture
def cut_power(site, disk):
    """Cuts the power of all gateways, and checks that they forward again afterwards."""

    def cut():
        disk.cut_power()
        for gateway in site.gateways:
            gateway.kill()
        disk.detach()
        disk.attach()
        for gateway in site.gateways:
            gateway.spawn()
        for gateway in site.gateways:
            assert gateway.wait_until_serving() is None, gateway.log()
        site.forwards()

    return cut


def reaches(site, state, *flags):
    """A gateway that has just started may still count as offline."""
    wait_until(lambda: site.send(*flags)[0] == {state}, f"all gateways to report {state}")


def test_password(site, operator, cut_power):
    login = login_at(operator.centre, operator, "plant-8")
    with BundledSite(operator, "plant-8", *login) as offline:
        offline.gateways[0].kill()
        offline.init(*password_flags(operator, "second"))
        offline.send("--timeout=0")
        for password in ("mistyped", "second"):
            site.init(*password_flags(operator, password))
            site.send("--timeout=0")
            cut_power()
            reaches(site, "stored")
            cut_power()
        set_password(operator.centre, SITE, "second")
        cut_power()
        reaches(site, "proven")
        cut_power()

        offline.wait_until_listed("waiting")
        offline.gateways[0].start()
        offline.wait_until_listed("stored")
        offline.gateways[0].kill()
        set_password(operator.centre, "plant-8", "second")
        offline.gateways[0].start()
        offline.forwards()
    assert not any(b"second" in record.value for record in operator.records(SITE))


def test_client_certificate_and_authority(site, operator, cut_power):
    centre = operator.centre
    files = centre.files

    def join_files(name, *parts):
        (files / name).write_text("".join((files / part).read_text() for part in parts))

    def restart_centre(trusted):
        centre.stop()
        centre.start(*SETTINGS, f"ssl.truststore.location={files / trusted}")

    join_files("both.pem", "authority.pem", "other.pem")
    restart_centre("both.pem")
    make_certificate(files, "other", "renewed", "DNS:gateway")
    for flags, state in [
        (certificate_flags(centre, "renewed"), "proven"),
        (("--centre-ca", files / "other.pem"), "refused"),
        (("--centre-ca", files / "both.pem"), "proven"),
    ]:
        site.init(*flags)
        reaches(site, state)
        cut_power()
    make_certificate(files, "other", "centre", "IP:127.0.0.1")
    join_files("centre.store", "centre.key", "centre.pem")
    restart_centre("other.pem")
    cut_power()
    site.init("--centre-ca", files / "other.pem")
    reaches(site, "proven")


def test_centre(site, operator, cut_power, tmp_path):
    settings = operator.run("get", "site", SITE).stdout + "batch.bytes = 5000\n"
    assert operator.apply(SITE, settings)[0] == "applied"
    site.init("--centre", f"127.0.0.1:{free_port()}")
    reaches(site, "refused")
    cut_power()
    with kafka(tmp_path / "new") as new_centre:
        profile = operator.write("new-centre", f'brokers = "{new_centre.bootstrap}"')
        site.init(*login_at(new_centre, operator, SITE))
        reaches(site, "proven", "--new-centre", profile)
        operator.centre.stop()
        operator.centre = new_centre
        site.readings.clear()
        cut_power()
        assert b"settings" in {record.key for record in operator.records(SITE)}
        wait_until(lambda: site.listed("changed_locally") == [False] * 3, "the status records")


def test_stolen_gateway(site, operator, cut_power):
    """The stolen gateway is left out for good. A connection with the old login stands for it."""
    centre = operator.centre
    brokers = ("--brokers", centre.bootstrap)
    site.forwards()
    site.gateways.pop().kill()
    run_sluice("topic", "create", f"{SITE}.other", *brokers)
    context = ssl.create_default_context(cafile=centre.files / "authority.pem")
    context.load_cert_chain(centre.files / "gateway.pem", centre.files / "gateway.key")
    with SecureConnection(centre.secure_bootstrap, context) as stolen:

        def write():
            return stolen.try_produce(f"{SITE}.other", 0, batch(records_of(["x"]))).error_code

        assert stolen.scram(SITE, "first") == 0
        admit(centre, "plant-7-b", "second", SITE)
        login = ("--centre-username", "plant-7-b", *password_flags(operator, "second"))
        site.init("--remove", "gw3", *login)
        reaches(site, "proven")
        assert b"bundle.gw3" not in {record.key for record in operator.records(SITE)}
        run_sluice("user", "delete", SITE, *brokers)
        site.forwards()
        assert write() == 0, "this is why the guide deletes the ACLs"
        run_sluice("acl", "delete", "--user", SITE, *brokers)
        wait_until(lambda: write() == TOPIC_AUTHORIZATION_FAILED, "the denial")
    site.forwards()
    cut_power()
