"""Deployed built-ins (format 1.9) hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.producers import produce
from support.transforms import deploy_builtin, read_until

ARCHIVE = Path(__file__).parent / "builtin-transforms.tar.xz"


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        broker.cli("topic", "create", "raw")
        deploy_builtin(broker, "private", "redact", "--var FIELDS=ssn -i raw --on ingest")
        deploy_builtin(broker, "hot", "filter", "--var WHERE=t>80 -i raw -o alarms")
        produce(broker, "raw", ['{"t":81,"ssn":1}'])
        read_until(broker, "alarms", '{"t":81,"ssn":null}')
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.fixture
def gateway(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    return Broker(tmp_path, stored.KEEP_FOREVER)


@pytest.mark.default
def test_stored_built_ins_go_on(gateway):
    with gateway:
        produce(gateway, "raw", ['{"t":2,"ssn":2}', '{"t":83,"ssn":3}'])
        expected = ['{"t":81,"ssn":null}', '{"t":83,"ssn":null}']
        assert read_until(gateway, "alarms", expected[-1]) == expected
