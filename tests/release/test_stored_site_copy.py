"""Later releases open a copy at the centre, its checkpoint and the key of hidden values (1.80).

`record` made the archive. It is not run again: the point is that the bytes are old. Its keys and
passwords were made for it, and protect nothing.
"""

import os
import shutil
import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.bundled_site import BundledSite, Gateway
from support.orders import Operator
from support.secure import table
from support.site_settings import apply, export
from support.transforms import deploy_builtin, listed, read

ARCHIVE = Path(__file__).parent / "site-copy.tar.xz"
# The stored settings name this address, so its port is fixed too.
CENTRE = "127.19.80.2:19080"
TOPIC = "plant-7.sluice-orders"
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


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")
def test_the_old_card_and_a_new_one_agree_with_the_copy(tmp_path):
    gateway = Gateway(tmp_path / "gw1", "127.19.80.1")
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path / "gw1", filter="tar")
    gateway.settings |= stored.KEEP_FOREVER
    with new_centre(tmp_path) as centre:
        centre.cli("topic", "create", TOPIC)
        Operator(tmp_path, centre).inject("plant-7", "copy", (gateway.root / "copy").read_bytes())
        for is_new in (False, True):
            if is_new:
                shutil.rmtree(gateway.data_dir)
            with gateway:
                wait_for_copy(gateway)
                assert ("restoring" in gateway.log()) == is_new
                assert export(gateway) == (gateway.root / "export.toml").read_text()
                assert "private" in listed(gateway) and gateway.admits("boiler", "secret")
        assert len(read(centre, TOPIC)) == 1
