"""Later releases read a renewal, and know which users a bundle has brought (format 1.51).

`record` made the archive. It is not run again: the point is that the bytes are old. Its keys and
passwords were made for it, and protect nothing.
"""

import json
import os
import shutil
import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.bundled_site import BundledSite, Gateway
from support.orders import Operator
from support.secure import MOSQUITTO_HASHES

ARCHIVE = Path(__file__).parent / "renewal.tar.xz"


def record(directory):
    """The proven login has a second address with port 2, and the next one has port 1."""
    with Broker(directory / "centre", host="127.19.51.2") as centre:
        flags = ("--centre", centre.bootstrap, "--centre-plaintext")
        with BundledSite(Operator(directory, centre), "plant-7", *flags) as site:
            [gateway] = site.gateways
            (site.directory / "users").write_text(f"boiler:{MOSQUITTO_HASHES['pbkdf2']}\n")
            assert site.renew("--centre", f"{centre.bootstrap},127.19.51.2:2") == {"proven"}
            assert site.renew("--centre", "127.19.51.2:1") == {"refused"}
            gateway.cli("user", "create", "local", stdin="secret\n")
            gateway.stop()
    (site.directory / "users").unlink()
    site.init()
    shutil.copy(site.bundle(gateway), gateway.root / "later.tar")
    gateway.config_file.unlink()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")
        archive.add(gateway.root, "root")


def users(gateway):
    return [row["user"] for row in json.loads(gateway.cli("user", "list", "--output=json").stdout)]


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")
def test_both_logins_and_the_users_of_the_bundle_are_known(tmp_path):
    gateway = Gateway(tmp_path / "gw1", "127.19.51.1")
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path / "gw1")
    gateway.settings |= stored.KEEP_FOREVER
    with gateway:
        assert '"127.19.51.2:2"' in gateway.cli("site", "export").stdout
        wait_until(lambda: "cannot reach 127.19.51.2:1:" in gateway.log(), "the next login")
        assert users(gateway) == ["boiler", "local"]
        gateway.stop()
        gateway.join(gateway.root / "later.tar")
        gateway.start()
        wait_until(lambda: users(gateway) == ["local"], "the removal")
