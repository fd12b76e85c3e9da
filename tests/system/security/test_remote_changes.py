"""`admin.remote.changes`: what other machines may do through an admin listener without a login."""

import contextlib
import re
import subprocess
import tarfile
from pathlib import Path

import pytest

from support import Broker, free_port, network, run_sluice
from support.command import binary
from support.page import get
from support.secure import secret_file, table

ADMIN_SOURCE = Path(__file__).resolve().parents[3] / "daemon/admin/src"
CHANGEABLE = {"admin.remote.changes": True}
RULES = 'mqtt.rules = "a/# -> a"'


@pytest.fixture
def gateway(tmp_path):
    """A gateway on another machine than this process, not started yet."""
    if reason := network.why_not():
        pytest.skip(reason)
    with contextlib.closing(network.Network(1)) as plant:
        broker = Broker(tmp_path, {"mqtt.listen": "off"}, host=plant.address(0))
        broker.prefix = plant.prefix(0)
        yield broker


def routes():
    source = "".join(file.read_text() for file in ADMIN_SOURCE.rglob("*.rs"))
    return {re.sub(r"{\w+}", "1", path) for path in re.findall(r'\.route\(\s*"(.*?)"', source)}


def test_no_route_takes_a_change_but_the_gateway_itself_and_a_login_can(gateway, tmp_path):
    run_sluice("tls", "init", tmp_path / "tls", "--host", gateway.host)
    tls = {"tls.certificate": tmp_path / "tls/gateway.pem", "tls.key": tmp_path / "tls/gateway.key"}
    addresses = {login: f"{gateway.host}:{free_port()}" for login in ("none", "sasl")}
    for login, address in addresses.items():
        keys = {"name": login, "protocol": "admin", "listen": address, "authentication": login}
        gateway.tables += table("listener", keys | tls)
    gateway.settings |= {"super.users": "User:root"}
    with gateway:
        assert len(routes()) > 30
        for path in routes():
            status, body = gateway.admin("POST", path, as_owner=False)
            assert status == 403 and "admin.remote.changes" in body, path
        gateway.cli("site", "export")

        apply = ["site", "apply", "-", "--admin"]
        own = [*gateway.prefix, binary(), *apply, gateway.admin_address]
        subprocess.run(own, input=RULES, text=True, check=True)

        trust = ("--tls-ca", tmp_path / "tls/ca.pem")
        refused = run_sluice(*apply, addresses["none"], *trust, stdin=RULES, check=False)
        assert "admin.remote.changes" in refused.stderr
        create = [*gateway.prefix, binary(), "user", "create", "root", "-b", gateway.bootstrap]
        subprocess.run(create, input="secret\n", text=True, check=True)
        user = ("--username", "root", "--password-file", secret_file(tmp_path / "login", "secret"))
        run_sluice(*apply, addresses["sasl"], *trust, *user, stdin=RULES)


@pytest.mark.default
def test_another_machine_can_apply_settings_only_with_the_key_and_without_logins(gateway):
    def error():
        with gateway:
            assert gateway.admin("GET", "/metrics")[0] == gateway.admin("GET", "/")[0] == 200
            return gateway.cli("site", "apply", "-", stdin=RULES, check=False).stderr

    assert "admin.remote.changes = false" in error()
    gateway.settings |= CHANGEABLE
    assert not error()
    keys = {"name": "a", "listen": f"127.0.0.1:{free_port()}", "authentication": "sasl"}
    gateway.tables = table("listener", keys)
    assert "this gateway has logins" in error()


@pytest.mark.parametrize(
    ("settings", "words"),
    [(CHANGEABLE, "can change this gateway without a login"), ({}, "cannot make changes")],
)
def test_the_page_and_the_status_say_who_can_make_changes(tmp_path, settings, words):
    broker = Broker(tmp_path, settings)
    broker.settings["admin.listen"] = f"0.0.0.0:{broker.admin_port}"
    with broker:
        [check] = [one for one in broker.admin_json("/status")["checks"] if one["name"] == "admin"]
        assert words in check["detail"] and check["status"] == "ok"
        page = get(broker, "/ui/topics").text
        assert words in page and ("read-only" in page) == (not settings)
        broker.cli("site", "apply", "-", stdin=RULES)


@pytest.mark.default
def test_only_a_new_site_gets_the_key_and_its_settings_override_it(tmp_path):
    site = tmp_path / "plant-7"

    def has_key():
        run_sluice("site", "init", site, "--nodes", "gw1")
        with tarfile.open(site / "gw1.tar") as archive:
            return b"remote.changes = false" in archive.extractfile("conf.d/10-site.toml").read()

    assert has_key() and has_key()
    (site / "settings.toml").write_text("admin.remote.changes = true")
    assert not has_key()
    (site / "settings.toml").unlink()
    plan = site / "site.json"
    plan.write_text(plan.read_text().replace('"restricts_admin": true,', ""))
    assert not has_key()
