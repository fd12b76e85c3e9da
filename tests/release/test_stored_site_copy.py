"""Later releases open a copy at the centre, its checkpoint and the key of hidden values (1.80).

They also keep the layout of `sluice.access` (1.85), and obey the marker of a rollback (1.86).

The functions `record*` made the archives. They are not run again: the point is that the bytes are
old. The keys and passwords were made for them, and protect nothing.
"""

import os
import shutil
import struct
import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.bundled_site import BundledSite, Gateway
from support.orders import Operator
from support.producers import deliver
from support.secure import table
from support.site_settings import apply, export
from support.transforms import deploy_builtin, listed, read

ARCHIVE = Path(__file__).parent / "site-copy.tar.xz"
ACCESS_ARCHIVE = Path(__file__).parent / "site-access.tar.xz"
ROLLBACK_ARCHIVE = Path(__file__).parent / "site-rollback.tar.xz"
# The stored settings name this address, so its port is fixed too.
CENTRE = "127.19.80.2:19080"
TOPIC = "plant-7.sluice-orders"
MARKERS = "__sluice_rollback"
BRIDGE = {"name": "cloud", "address": "ws://127.0.0.1:1/mqtt?token=old", "forward": ["a/#"]}


def new_centre(directory):
    centre = Broker(directory / "centre", {"kafka.listen": CENTRE}, host="127.19.80.2")
    centre.bootstrap, centre.kafka_port = CENTRE, 19080
    return centre


def wait_for_copy(gateway):
    wait_until(lambda: "the centre has the settings" in gateway.status_text(), "the copy")


def record(directory):
    with new_centre(directory) as centre:
        flags = ("--centre", CENTRE, "--centre-plaintext")
        operator = Operator(directory, centre)
        with BundledSite(operator, "plant-7", *flags, takes_orders=False) as site:
            [gateway] = site.gateways
            apply(gateway, export(gateway) + table("mqtt.bridge", BRIDGE), "--force")
            deploy_builtin(
                gateway, "private", "redact", "--on ingest --input-topic raw --var FIELDS=ssn"
            )
            gateway.cli("user", "create", "boiler", stdin="secret\n")
            wait_for_copy(gateway)
            (gateway.root / "export.toml").write_text(export(gateway))
            (gateway.root / "copy").write_bytes(read(centre, TOPIC)[-1].value)
            gateway.stop()
    gateway.config_file.unlink()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")
        archive.add(gateway.root, "root")


def old_card(directory):
    gateway = Gateway(directory / "gw1", "127.19.80.1")
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(directory / "gw1", filter="tar")
    gateway.settings |= stored.KEEP_FOREVER
    return gateway


def record_access(directory):
    with old_card(directory) as gateway:
        path = gateway.data_dir / "sluice.access"
        wait_until(path.exists, "sluice.access")
    with tarfile.open(ACCESS_ARCHIVE, "w:xz") as archive:
        archive.add(path, path.name)


def centre_with_copy(directory, gateway):
    centre = new_centre(directory)
    centre.start()
    centre.cli("topic", "create", TOPIC)
    Operator(directory, centre).inject("plant-7", "copy", (gateway.root / "copy").read_bytes())
    centre.stop()
    return centre


def record_rollback(directory):
    """A new card that has restored the stored copy."""
    gateway = old_card(directory)
    shutil.rmtree(gateway.data_dir)
    with centre_with_copy(directory, gateway), gateway:
        wait_for_copy(gateway)
        gateway.stop()
    with tarfile.open(ROLLBACK_ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def access_entries(data):
    """The entries of `sluice.access`, without the one that names its directory."""
    assert data.startswith(b"SLSETT01")
    fields, position = [], 12
    while position < len(data):
        [length] = struct.unpack_from("<I", data, position)
        fields.append(data[position + 4 : position + 4 + length])
        position += 4 + length
    entries = dict(zip(fields[::2], fields[1::2], strict=True))
    assert len(entries.pop(b"directory")) == 16
    return entries


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")
def test_a_restored_card_writes_its_stored_users_again_in_the_same_layout(tmp_path):
    gateway = old_card(tmp_path)
    with tarfile.open(ACCESS_ARCHIVE) as archive:
        archive.extractall(gateway.data_dir, filter="tar")
    path = gateway.data_dir / "sluice.access"
    recorded = path.read_bytes()
    assert any(b"boiler" in name for name in access_entries(recorded))
    with gateway:
        wait_until(lambda: path.read_bytes() != recorded, "a file that names this directory")
        assert access_entries(path.read_bytes()) == access_entries(recorded)
        assert gateway.admits("boiler", "secret")


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")
def test_the_old_card_and_a_new_one_agree_with_the_copy(tmp_path):
    gateway = old_card(tmp_path)
    with centre_with_copy(tmp_path, gateway) as centre:
        for is_new in (False, True):
            if is_new:
                shutil.rmtree(gateway.data_dir)
            with gateway:
                wait_for_copy(gateway)
                assert ("restoring" in gateway.log()) == is_new
                assert export(gateway) == (gateway.root / "export.toml").read_text()
                assert "private" in listed(gateway) and gateway.admits("boiler", "secret")
        assert len(read(centre, TOPIC)) == 1


@pytest.mark.default
@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")
def test_a_new_card_restores_no_copy_whose_marker_has_reached_the_centre(tmp_path):
    gateway = old_card(tmp_path)
    shutil.rmtree(gateway.data_dir)
    with tarfile.open(ROLLBACK_ARCHIVE) as archive:
        archive.extractall(gateway.data_dir.parent, filter="tar")
    with centre_with_copy(tmp_path, gateway) as centre:
        with gateway:
            wait_for_copy(gateway)
            [marker] = read(gateway, MARKERS)
        deliver(centre, f"plant-7.{MARKERS}", [marker.value], key=marker.key)
        shutil.rmtree(gateway.data_dir)
        with gateway:
            wait_until(lambda: "has run release 0.8.0" in gateway.status_text(), "the warning")
            assert not gateway.admits("boiler", "secret")
