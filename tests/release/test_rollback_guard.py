"""A directory with the guard against a rollback (1.44) opens in later releases.

`record` made the archive with release 0.4.0. It is not run again: the point is that the bytes
are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, free_port, stored
from support.forwarding import bridge_table
from support.site_settings import apply, export

ARCHIVE = Path(__file__).parent / "rollback-guard.tar.xz"


def record(directory):
    """The applied settings have a key that 0.3.0 does not know."""
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        apply(gateway, bridge_table(free_port(), unredacted=["mqtt"]), "--force")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.parametrize("is_damaged", [False, True])
def test_later_releases_open_a_guarded_directory_and_remove_the_guard(tmp_path, is_damaged):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    refused = tmp_path / "data/sluice.refused"
    if is_damaged:
        refused.write_bytes(bytes(refused.stat().st_size))
    with Broker(tmp_path, stored.KEEP_FOREVER) as gateway:
        assert not refused.exists() and not refused.with_suffix(".no-rollback").exists()
        assert "format=3+extended-rules\n" in (gateway.data_dir / "sluice.meta").read_text()
        assert 'unredacted = ["mqtt"]' in export(gateway)
        gateway.stop()
        refused.write_text("refused for every release\n")
        assert gateway.try_start() == 2
