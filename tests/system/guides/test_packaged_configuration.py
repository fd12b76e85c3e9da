"""dpkg never asks about /etc/sluice/sluice.toml.

The packages here have only that file and our scripts; cross/tests installs the whole package.
"""

import shutil
import tomllib

import pytest

from support.guide import ROOT
from support.installed import require

FILE = "/etc/sluice/sluice.toml"
PACKAGED = (ROOT / "systemd/sluice.toml").read_text()


def build(gateway, version, directory, text):
    tree = gateway.home / version
    for name in (directory, "DEBIAN"):
        (tree / name).mkdir(parents=True)
    (tree / directory / "sluice.toml").write_text(text)
    (tree / "DEBIAN/control").write_text(
        f"Package: sluice\nVersion: {version}\nArchitecture: all\nMaintainer: a\nDescription: b\n"
    )
    if directory.startswith("etc/"):
        (tree / "DEBIAN/conffiles").write_text(f"{FILE}\n")
    else:
        for script in ("postinst", "postrm"):
            shutil.copy(ROOT / "cross/debian" / script, tree / "DEBIAN")
    gateway.run(f"chmod -R u=rwx,go=rx,g-s {version}/DEBIAN; dpkg --build {version}")


@pytest.fixture
def gateway(machine):
    """It has `0.4.deb`, in which the file is a conffile, and `0.5.deb`. Neither is installed."""
    require("dpkg")
    booted = machine("gw1")
    booted.provide("systemd-sysusers", "")
    booted.run("""
        mount -t tmpfs share /usr/share
        rm -r /etc/sluice /etc/dpkg
        mkdir /var/lib/dpkg
    """)
    manifest = tomllib.loads((ROOT / "daemon/Cargo.toml").read_text())
    assets = manifest["package"]["metadata"]["deb"]["assets"]
    [directory] = [target for source, target, _ in assets if source.endswith("/sluice.toml")]
    build(booted, "0.4", "etc/sluice/", "# released\n")
    build(booted, "0.5", directory, PACKAGED)
    return booted


@pytest.mark.parametrize("edit", ["", "shards = 1\n"])
def test_an_unattended_upgrade_and_its_rollback_keep_the_file(gateway, edit):
    gateway.run(f"dpkg -i 0.4.deb; printf '{edit}' >> {FILE}")
    for version in ("0.5", "0.5", "0.4", "0.5"):
        gateway.run(f"dpkg -i {version}.deb < /dev/null")
        assert gateway.run(f"cat {FILE}") == f"# released\n{edit}"


def test_an_installation_writes_a_missing_file_and_only_a_purge_removes_it(gateway):
    gateway.run("dpkg -i 0.5.deb; sluice config check; dpkg --remove sluice")
    assert gateway.run(f"cat {FILE}") == PACKAGED
    gateway.run("dpkg --purge sluice; test ! -e /etc/sluice")
    gateway.run(f"dpkg -i 0.5.deb; dpkg -r sluice; rm {FILE}; dpkg -i 0.5.deb; test -s {FILE}")
