"""Later releases know that a site has refused its newest order (format 1.83).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored
from support.ordered_modules import MISSING_MODULE
from support.orders import Operator

ARCHIVE = Path(__file__).parent / "refused-order.tar.xz"
SITE = "plant-7"


def record(directory):
    with Broker(directory / "centre") as centre:
        operator = Operator(directory, centre)
        with operator.gateway(SITE) as gateway:
            assert operator.apply(SITE, operator.mirror(SITE) + MISSING_MODULE)[0] == "refused"
            gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_the_site_warns_although_its_centre_is_new(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path / SITE, filter="tar")
    with Broker(tmp_path / "centre", stored.KEEP_FOREVER) as centre:
        gateway = Operator(tmp_path, centre).gateway(SITE)
        gateway.settings |= stored.KEEP_FOREVER
        with gateway:
            status = gateway.status_text()
            assert "the newest order was refused" in status and "missing.wasm" in status
