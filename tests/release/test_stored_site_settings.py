"""Applied site settings (format 1.21) and their history hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.producers import produce
from support.secure import table
from support.site_settings import apply
from support.transforms import read, texts

ARCHIVE = Path(__file__).parent / "site-settings.tar.xz"


def record(directory):
    keys = {"name": "private", "builtin": "redact", "on": "ingest", "input.topic": "raw"}
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        broker.cli("topic", "create", "raw")
        for field in "ab":
            apply(broker, table("transform", keys | {"var.FIELDS": field}))
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.fixture
def gateway(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    return Broker(tmp_path, stored.KEEP_FOREVER)


@pytest.mark.default
def test_stored_settings_are_in_force_and_roll_back(gateway):
    with gateway:
        for expected in ['{"a":1,"b":null}', '{"a":null,"b":2}']:
            produce(gateway, "raw", ['{"a":1,"b":2}'])
            assert texts(read(gateway, "raw"))[-1] == expected
            gateway.cli("site", "rollback")
