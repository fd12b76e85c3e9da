"""Later releases read a renewed cluster secret and the former centre (format 1.55).

`record` made the archive. It is not run again: the point is that the bytes are old. Its keys and
secrets were made for it, and protect nothing.
"""

import os
import tarfile
from pathlib import Path

import pytest

from support import Broker, run_sluice, stored, wait_until
from support.bundled_site import BundledSite, Gateway
from support.orders import Operator

ARCHIVE = Path(__file__).parent / "renewed-secret.tar.xz"


def record(directory):
    """Only the second gateway has the new secret in its /etc."""
    with (
        Broker(directory / "old", host="127.19.55.8") as old,
        Broker(directory / "new", host="127.19.55.9") as new,
    ):
        operator = Operator(directory, old)
        flags = ("--centre", old.bootstrap, "--centre-plaintext")
        with BundledSite(operator, "plant-7", *flags, count=2) as site:
            (site.directory / "cluster.secret").write_text("another secret for this cluster" * 2)
            site.init("--centre", new.bootstrap)
            profile = operator.write("new", f'brokers = "{new.bootstrap}"')
            assert site.send("--new-centre", profile)[0] == {"proven"}
            for gateway in site.gateways:
                wait_until(lambda node=gateway: "stage=Complete" in node.log(), "the new secret")
            for gateway in site.gateways:
                gateway.stop()
    second = site.gateways[1]
    run_sluice("site", "join", site.bundle(second), "--root", second.root, "--force")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for gateway in site.gateways:
            gateway.config_file.unlink()
            archive.add(gateway.data_dir, f"{gateway.host}/data")
            archive.add(gateway.root, f"{gateway.host}/root")


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="a private /etc needs root")
def test_the_renewed_secret_is_in_force(tmp_path, request):
    with tarfile.open(ARCHIVE) as archive:
        hosts = sorted({name.split("/")[0] for name in archive.getnames()})
        gateways = [Gateway(tmp_path / host, host) for host in hosts]
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    assert len({(gateway.etc / "site/cluster.secret").read_text() for gateway in gateways}) == 2
    for gateway in gateways:
        gateway.settings |= stored.KEEP_FOREVER
        request.addfinalizer(gateway.kill)
        gateway.spawn("--rpc-listen", f"{gateway.host}:33145")
    for gateway in gateways:
        assert gateway.wait_until_serving() is None, gateway.log()
    gateways[0].cli("cluster", "health", "--wait")
    assert b"former-centre" in (gateways[0].data_dir / "sluice.renewal").read_bytes()
