"""Deployed built-ins (format 1.9) hold in later releases, and e69becd stores nothing around them.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import os
import tarfile
from pathlib import Path

import pytest
import stored

from support import Broker, wait_until
from support.kafka import Connection, batch
from support.transforms import deploy_builtin, is_stored, produce, read_until, records_of

ARCHIVE = Path(__file__).parent / "builtin-transforms.tar.xz"
REQUEST_TIMED_OUT = 7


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


def test_the_release_without_built_ins_refuses_writes_and_says_why(gateway):
    if not (old := os.environ.get("SLUICE_E69BECD")):
        pytest.skip("SLUICE_E69BECD names no binary of release 0.1.0 with transforms")
    gateway.program = Path(old).resolve()
    with gateway:
        reason = "redact (needs release 0.2.0)"
        wait_until(lambda: reason in gateway.cli("transform", "list").stdout, "the fault")
        with Connection(gateway.bootstrap) as connection:
            refused = connection.try_produce("raw", 0, batch(records_of(['{"ssn":"secret"}'])))
        assert refused.error_code == REQUEST_TIMED_OUT
        assert not is_stored(gateway, "secret")
        gateway.tables = '[[transform]]\nname = "a"\nbuiltin = "keep"\ninput.topic = "a"\n'
        assert gateway.try_start() == 2 and "builtin" in gateway.log().splitlines()[-1]
