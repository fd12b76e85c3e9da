"""Settings that release 0.8.0 has stored with the former names of two keys stay in force.

`record` made the archive with that release. It is not run again: the point is that the bytes are
old.
"""

import tarfile
from pathlib import Path

import pytest
from record_directories import without_owner

from support import Broker, stored, wait_until
from support.rebuilds import last_line
from support.site_settings import apply, export, refusal, reload, reloadable
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "former-keys.tar.xz"
AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
FORMER = f"""
[[mirror]]
name = "hq"
site = "plant"
target = "{{topic}}"
bootstrap = "127.0.0.1:1"
schemas.url = "https://127.0.0.1:1"
schemas.ca.location = "{AUTHORITIES}"
"""
CURRENT = FORMER.replace("schemas.ca.", "schemas.ssl.ca.")
SETTINGS = stored.KEEP_FOREVER | {"schemas.listen": "127.0.0.1:0"}
ADVICE = "its name is now `schemas.ssl.ca.location`"


def record(directory):
    """The file and both revisions have the former name."""
    with Broker(directory, SETTINGS, FORMER) as gateway:
        for topic in ("first", "second"):
            apply(gateway, f'mqtt.rules = "plant/# -> {topic}"\n{FORMER}', "--force")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data", filter=without_owner)


@pytest.fixture
def gateway(tmp_path):
    """The owner has renamed the key in the file."""
    unpack(ARCHIVE, tmp_path)
    return reloadable(Broker(tmp_path, SETTINGS, CURRENT))


def test_applied_settings_and_their_history_have_the_current_name(gateway):
    gateway.tables = ""
    with gateway:
        for topic in ("second", "first"):
            assert f"-> {topic}" in export(gateway)
            assert f'schemas.ssl.ca.location = "{AUTHORITIES}"' in export(gateway)
            stored.publish(gateway, "plant/boiler", "21.5")
            assert gateway.cli("consume", topic, "-e", "-f", "%k").stdout == "plant/boiler"
            wait_until(lambda: gateway.admin_json("/mirrors")["mirrors"], "the mirror")
            gateway.cli("site", "rollback")


def test_a_later_edit_of_the_file_still_takes_effect(gateway):
    with gateway:
        gateway.tables = CURRENT.replace("https://127.0.0.1:1", "https://127.0.0.1:2")
        assert reload(gateway) is None
        assert "https://127.0.0.1:2" in export(gateway)


def test_a_file_with_the_former_name_gets_an_error_with_the_current_one(gateway):
    with gateway:
        assert ADVICE in refusal(gateway, FORMER, "--force")
        oauth = CURRENT + f'sasl.oauthbearer.ca.location = "{AUTHORITIES}"\n'
        assert "`sasl.oauthbearer.ssl.ca.location`" in refusal(gateway, oauth, "--force")
        gateway.stop()
        gateway.tables = FORMER
        assert gateway.try_start() == 2 and ADVICE in last_line(gateway)
