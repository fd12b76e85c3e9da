"""Stored users, ACLs and quotas keep their meaning in every later release.

`record` and `record_imported` made the archives. They are not run again: the point is that the
bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import stored
from support.kafka import OwnerConnection, checked
from support.secure import (
    MOSQUITTO_HASHES,
    PASSWORD,
    SecureConnection,
    SecureMqtt,
    Site,
    secret_file,
)

ARCHIVE = Path(__file__).parent / "security.tar.xz"
IMPORTED_ARCHIVE = Path(__file__).parent / "imported-users.tar.xz"
FOREVER = {"clean": False, "session_expiry": 2**32 - 1}
TOPIC_AUTHORIZATION_FAILED, NOT_AUTHORIZED = 29, 0x87


def record(directory):
    with Site(directory, stored.KEEP_FOREVER) as site:
        site.add_user("ada")
        site.cli("topic", "create", "plant.open", "plant.secret")
        site.allow("ada", "read", "--topic", "plant.", "--prefixed", "--mqtt", "plant/%u/#")
        site.cli("acl", "create", "--user", "*", "--deny", "all", "--topic", "plant.secret")
        owned = SecureMqtt(
            site, "root", "owned", certified=True, clean=False, session_expiry=2**32 - 1
        )
        owned.disconnect()
        entity = [{"entity_type": "user", "entity_name": "ada"}]
        ops = [{"key": "producer_byte_rate", "value": 1000.0, "remove": False}]
        with OwnerConnection(site.bootstrap) as operator:
            entries = [{"entity": entity, "ops": ops}]
            checked(operator.ask("AlterClientQuotas", 1, entries=entries).entries[0])
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(site.data_dir, "data")


@pytest.mark.default
def test_users_rules_and_quotas_are_in_force(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Site(tmp_path, stored.KEEP_FOREVER) as site:
        for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
            with SecureConnection(site.address("scram")) as ada:
                assert ada.scram("ada", PASSWORD, mechanism) == 0
                for name, code in (("plant.open", 0), ("plant.secret", TOPIC_AUTHORIZATION_FAILED)):
                    assert (
                        ada.ask("Metadata", 4, topics=[{"name": name}]).topics[0].error_code == code
                    )
        assert SecureMqtt(site, "ada", "owned").code == NOT_AUTHORIZED
        sensor = SecureMqtt(site, "ada")
        assert sensor.subscribe(1, ("plant/ada/a", 0), ("plant/bob/a", 0)) == [0, NOT_AUTHORIZED]
        with OwnerConnection(site.bootstrap) as operator:
            (quota,) = operator.ask("DescribeClientQuotas", 1, components=[], strict=False).entries
        assert (quota.entity[0].entity_name, quota.values[0].value) == ("ada", 1000)
        assert site.audited(event="change", resource="User:ada")


def record_imported(directory):
    with Site(directory, stored.KEEP_FOREVER) as site:
        lines = "\n".join(f"{name}:{hashed}" for name, hashed in MOSQUITTO_HASHES.items())
        site.cli("user", "import", secret_file(directory / "passwd", lines))
        site.allow("*", "read", "--mqtt", "#")
        SecureMqtt(site, "sha512", "earlier", password="secret", **FOREVER).disconnect()
        site.cli("user", "disconnect", "sha512")
        SecureMqtt(site, "sha512", "later", password="secret", **FOREVER).disconnect()
        site.stop()
    with tarfile.open(IMPORTED_ARCHIVE, "w:xz") as archive:
        archive.add(site.data_dir, "data")


@pytest.mark.default
def test_imported_users_log_in_and_a_disconnect_spares_later_sessions(tmp_path):
    with tarfile.open(IMPORTED_ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Site(tmp_path, stored.KEEP_FOREVER) as site:
        assert {SecureMqtt(site, one, password="secret").code for one in MOSQUITTO_HASHES} == {0}
        for client_id in ("earlier", "later"):
            sensor = SecureMqtt(site, "sha512", client_id, password="secret", **FOREVER)
            assert sensor.session_present == (client_id == "later")
