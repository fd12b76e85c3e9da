"""Text headers (format 1.49) are read by later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.site_settings import apply
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "text-headers.tar.xz"
MIRROR = '[[mirror]]\nname = "hq"\nsite = "plant"\nbootstrap = "{}"\n'


def record(directory):
    with (
        stored.central_broker(directory) as central,
        Broker(directory, stored.KEEP_FOREVER) as gateway,
    ):
        apply(gateway, MIRROR.format(central.bootstrap) + 'headers = "text"\n')
        stored.publish(gateway, "plant/boiler", "21.5")
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("records"), "the record")
        # The centre's port will belong to another program.
        gateway.cli("mirror", "pause", "hq")
        gateway.stop()
        central.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")
        archive.add(central.data_dir, "central/data")


@pytest.mark.default
def test_a_mirror_with_binary_headers_recognises_its_text_headers(tmp_path):
    unpack(ARCHIVE, tmp_path)
    with (
        stored.central_broker(tmp_path) as central,
        Broker(tmp_path, stored.KEEP_FOREVER) as gateway,
    ):
        apply(gateway, MIRROR.format(central.bootstrap) + 'headers = "binary"\n')
        gateway.cli("mirror", "resume", "hq")
        assert '"present":1' in gateway.cli("mirror", "verify", "hq", "--output=json").stdout
