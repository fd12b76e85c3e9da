"""`sluice user import` with the password files of Mosquitto."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support.mqtt_client import PUBACK
from support.secure import (
    LARGE_ARGON2,
    MOSQUITTO_HASHES,
    SecureConnection,
    SecureMqtt,
    Site,
    secret_file,
)

BAD_PASSWORD, NOT_AUTHORIZED = 0x86, 0x87


def import_users(site, hashes, *flags, check=True):
    text = "\n".join(f"{name}:{hashed}" for name, hashed in hashes.items())
    file = secret_file(site.tls / "passwd", text)
    return site.cli("user", "import", file, "--output", "json", *flags, check=check)


def rows(result):
    return [(row["user"], row.get("status")) for row in json.loads(result.stdout)]


@pytest.mark.default
def test_users_of_all_hash_forms_keep_their_passwords_under_acls(site):
    assert {row[1] for row in rows(import_users(site, MOSQUITTO_HASHES, "--dry-run"))} == {"new"}
    assert len(rows(site.cli("user", "list", "--output", "json"))) == 1
    assert rows(import_users(site, MOSQUITTO_HASHES)) == [
        (name, "imported") for name in MOSQUITTO_HASHES
    ]
    site.allow("*", "write", "--mqtt", "plant/%u")
    for name in MOSQUITTO_HASHES:
        sensor = SecureMqtt(site, name, password="secret")
        for topic, code in ((f"plant/{name}", 0), ("plant/other", NOT_AUTHORIZED)):
            sensor.publish(topic, "x", qos=1, packet_id=1)
            assert sensor.acknowledged(PUBACK, 1) == code
        with SecureConnection(site.address("sasl"), site.context()) as client:
            assert client.plain(name, "secret") == 0
    assert SecureMqtt(site, "argon2id", password="Secret").code == BAD_PASSWORD
    assert site.audited(event="change", resource="User:sha512")["detail"] == "set imported hash"


def test_an_imported_password_is_changed_deleted_and_nobody_elses(site):
    import_users(site, MOSQUITTO_HASHES | {"a-first": MOSQUITTO_HASHES["sha512"]})
    assert SecureMqtt(site, "unknown", password="secret").code == BAD_PASSWORD
    changed, deleted, kept = (SecureMqtt(site, one, password="secret") for one in MOSQUITTO_HASHES)
    assert rows(import_users(site, {"argon2id": MOSQUITTO_HASHES["argon2id"]}))[0][1] == "replaced"
    site.add_user("sha512", "new")
    site.cli("user", "delete", "pbkdf2")
    assert [one.ends_with(60) for one in (changed, deleted)] == [NOT_AUTHORIZED] * 2
    assert kept.subscribe(1, ("t", 0)) == [NOT_AUTHORIZED]
    site.add_user("argon2id", "new")
    for name in MOSQUITTO_HASHES:
        assert SecureMqtt(site, name, password="secret").code == BAD_PASSWORD


def test_a_file_with_a_bad_line_imports_nobody(site):
    result = import_users(site, MOSQUITTO_HASHES | {"plain": "canary"}, check=False)
    assert (result.returncode, "line 4" in result.stderr) == (2, True)
    assert "canary" not in result.stderr
    assert len(rows(site.cli("user", "list", "--output", "json"))) == 1


def test_a_thousand_users_are_imported(site):
    import_users(site, {f"s{number}": MOSQUITTO_HASHES["pbkdf2"] for number in range(1000)})
    assert SecureMqtt(site, "s999", password="secret").code == 0


def test_argon2_logins_take_the_memory_of_one(tmp_path):
    with Site(tmp_path / "small", {"memory": "64M"}) as site:
        assert "`memory`" in import_users(site, {"a": LARGE_ARGON2}, check=False).stderr
    with Site(tmp_path / "site", {"memory": "130M", "shards": 2}) as site:
        import_users(site, {"a": LARGE_ARGON2})
        passwords = ["secret", "b", "c", "d"]
        with ThreadPoolExecutor(len(passwords)) as pool:
            codes = pool.map(lambda one: SecureMqtt(site, "a", password=one).code, passwords)
        assert list(codes) == [0] + [BAD_PASSWORD] * 3
        status = Path(f"/proc/{site.process.pid}/status").read_text()
        assert int(status.split("VmHWM:")[1].split()[0]) * 1024 < 130e6
