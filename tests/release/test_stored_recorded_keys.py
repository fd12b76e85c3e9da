"""A mirror keeps the keys that the first start after 0.8.0 has recorded (format 1.73).

`record` made the archive, under the host name `old-host`. It is not run again: the point is that
the bytes are old.
"""

import socket
import tarfile
import tomllib
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection
from support.site_settings import apply, export, reload, reloadable
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "recorded-mirror-keys.tar.xz"
MIRROR = '[[mirror]]\nname = "{}"\nbootstrap = "{}"\nlinger.ms = 0\n'
OLD_DEFAULTS = {"target": "{topic}", "headers": "binary"}


def gateway_of(directory, central):
    return Broker(directory, stored.KEEP_FOREVER, MIRROR.format("hq", central.bootstrap))


def record(directory, release_0_8):
    with stored.central_broker(directory) as central, tarfile.open(ARCHIVE, "w:xz") as archive:
        gateway = gateway_of(directory, central)
        for program, name in [(release_0_8, "older/data"), (None, "data")]:
            gateway.program = program
            with gateway:
                gateway.cli("produce", "t", stdin="old\n")
                wait_until(lambda: stored.mirror_status(gateway, "hq").get("records"), "the record")
                gateway.stop()
            archive.add(gateway.data_dir, name)
        central.stop()
        archive.add(central.data_dir, "central/data")


def exported_keys(gateway):
    [table] = tomllib.loads(export(gateway))["mirror"]
    return {key: table[key] for key in ("site", "target", "headers")}


def remarks(gateway):
    checks = gateway.admin_json("/status")["checks"]
    return [check for check in checks if check["name"].startswith("settings ")]


@pytest.mark.default
def test_the_first_start_records_what_0_8_would_use_and_no_later_mirror(tmp_path):
    unpack(ARCHIVE, tmp_path)
    with (
        stored.central_broker(tmp_path) as central,
        gateway_of(tmp_path / "older", central) as gateway,
    ):
        assert exported_keys(gateway) == {"site": socket.gethostname()} | OLD_DEFAULTS
        gateway.stop()
        gateway.tables += MIRROR.format("new", central.bootstrap)
        gateway.start()
        status = gateway.cli("status", check=False).stdout
        assert "mirror new has no `site`" in status and "mirror hq has no" not in status


@pytest.mark.default
def test_recorded_keys_outlast_a_new_host_name_a_new_address_and_a_rename(tmp_path):
    unpack(ARCHIVE, tmp_path)
    with (
        stored.central_broker(tmp_path) as central,
        reloadable(gateway_of(tmp_path, central)) as gateway,
    ):
        gateway.stop()
        gateway.tables = MIRROR.format("renamed", central.bootstrap)
        gateway.start("--site", "other")
        gateway.cli("produce", "t", stdin="new\n")
        with Connection(central.bootstrap) as kafka:
            wait_until(lambda: len(kafka.read("t")) > 2, "the new record")
            records = kafka.read("t")
        assert [record.value for record in records] == [b"old", b"old", b"new"]
        assert dict(records[-1].headers)["_o"].startswith(b"\x01\x08old-host")

        gateway.tables = MIRROR.format("third", central.bootstrap)
        assert reload(gateway) is None
        assert exported_keys(gateway) == {"site": "old-host"} | OLD_DEFAULTS
        [remark] = remarks(gateway)
        assert remark["status"] == "ok" and 'site = "old-host"' in remark["detail"]
        assert "headers third" in gateway.cli("doctor", check=False).stdout
        apply(gateway, export(gateway))
        assert not remarks(gateway)
