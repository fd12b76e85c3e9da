"""Stored second copies (format 1.14) restore the marker, the catalog and a schema.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.damage import damage, used_bytes
from support.registry import avro, listen

ARCHIVE = Path(__file__).parent / "second-copies.tar.xz"


def record(directory):
    gateway = Broker(directory, stored.KEEP_FOREVER)
    registry = listen(gateway)
    with gateway:
        registry.register("events-value", avro("a"))
        gateway.cli("topic", "create", "events")
        wait_until(lambda: list(gateway.data_dir.glob("copies/*/" + "?" * 16)), "the copy")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_stored_copies_replace_damaged_originals(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    gateway = Broker(tmp_path, stored.KEEP_FOREVER)
    registry = listen(gateway)
    for pattern in ("sluice.meta", "logs/__cluster_metadata-*/*.log", "logs/_schemas-*/*.log"):
        (path,) = gateway.data_dir.glob(pattern)
        damage(path, "flipped", used_bytes(path) - 5)
    with gateway:
        assert "events" in gateway.cli("topic", "list").stdout
        assert registry.ask("GET", "/subjects/events-value/versions") == [1]
