"""What the owner cannot edit keeps working with the former name of a key.

Applied settings are in tests/release/test_stored_former_keys.py.
"""

import json
import os

import pytest

from support import Broker, wait_until
from support.bundled_site import BundledSite, admit, password_flags, set_password
from support.old_releases import old_binary
from support.orders import Operator, now_ms, sign
from support.secure import Site
from support.site_settings import export

SITE = "plant-7"
AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
REGISTRY = f'schemas.url = "https://127.0.0.1:1"\nschemas.ca.location = "{AUTHORITIES}"\n'
RENAMED = REGISTRY.replace("schemas.ca.", "schemas.ssl.ca.")
LISTENER = {"schemas.listen": "127.0.0.1:0"}


@pytest.mark.parametrize(
    "spelling", ["schemas.ca.location", '"schemas.ca.location"', "[mirror.schemas.ca]\nlocation"]
)
def test_an_order_with_the_former_name_is_applied(tmp_path, spelling):
    registry = REGISTRY.replace("schemas.ca.location", spelling)
    with Broker(tmp_path / "centre") as centre:
        operator = Operator(tmp_path, centre)
        mirror = operator.mirror(SITE)
        centre.cli("topic", "create", f"{SITE}.sluice-orders", "-c", "cleanup.policy=compact")
        text, serial = f'mqtt.rules = "a/# -> ordered"\n{mirror}{registry}', now_ms()
        body = json.dumps({"text": text})
        order = sign(operator.key, SITE, "settings", serial, "POST /site/apply", body)
        operator.inject(SITE, "settings", order)
        settings = operator.node_settings() | LISTENER
        with Broker(tmp_path / SITE, settings, mirror + RENAMED) as gateway:
            result = operator.result(SITE, "settings", serial)
            assert result["status"] == 200, result
            assert "-> ordered" in export(gateway) and RENAMED in export(gateway)


def test_the_text_of_the_last_run_replaces_a_damaged_file(tmp_path):
    mirror = '[[mirror]]\nname = "hq"\nbootstrap = "127.0.0.1:1"\n'
    gateway = Broker(tmp_path, LISTENER, mirror + REGISTRY)
    gateway.program = old_binary()
    with gateway:
        gateway.stop()
        file = gateway.config_file
        file.write_bytes(bytes(file.stat().st_size))
        gateway.program, gateway.write_config = None, lambda: file
        gateway.start("--data-dir", str(gateway.data_dir))
        assert RENAMED in export(gateway)


@pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")
def test_a_renewal_with_the_former_name_stays_in_force(tmp_path, monkeypatch):
    with Site(tmp_path / "centre") as centre:
        operator = Operator(tmp_path, centre)
        admit(centre, SITE, "first-password", SITE)
        flags = ["--centre", centre.address("sasl"), "--centre-ca", centre.authority]
        flags += ["--centre-username", SITE, *password_flags(operator, "first-password")]
        current = os.environ["SLUICE"]
        monkeypatch.setenv("SLUICE", str(old_binary()))
        site = BundledSite(operator, SITE, *flags)
        [gateway] = site.gateways
        gateway.settings |= LISTENER
        site.edit("settings.toml", "\n", '\nschemas.listen = "127.0.0.1:0"\n')
        registry = REGISTRY.replace(AUTHORITIES, "/etc/sluice/site/centre-ca.pem")
        site.edit("mirror.toml", "linger.ms = 10", f"linger.ms = 10\n{registry}")
        with site:
            # Another user makes the renewal replace the file of the mirror too.
            admit(centre, "successor", "second-password", SITE)
            login = ("--centre-username", "successor", *password_flags(operator, "second-password"))
            site.renew(*login)
            wait_until(lambda: site.send()[0] == {"proven"}, "the proof")
            gateway.stop()
            assert b"schemas.ca.location" in (gateway.data_dir / "sluice.renewal").read_bytes()
            set_password(centre, SITE, "revoked-password")
            monkeypatch.setenv("SLUICE", current)
            [file] = [path for path in gateway.etc.rglob("*.toml") if registry in path.read_text()]
            file.write_text(file.read_text().replace("schemas.ca.", "schemas.ssl.ca."))
            gateway.start()
            site.forwards()
