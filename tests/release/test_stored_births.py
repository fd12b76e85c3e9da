"""Stored Sparkplug births (format 1.10) hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection, batch
from support.sparkplug import birth, data, message, readings
from support.transforms import deploy_builtin, read

ARCHIVE = Path(__file__).parent / "sparkplug-births.tar.xz"


def send(broker, path, payload):
    with Connection(broker.bootstrap) as kafka:
        kafka.produce("raw", 0, batch([message(path, payload)]))


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        broker.cli("topic", "create", "raw")
        deploy_builtin(broker, "decode", "sparkplug", "-i raw -o out")
        send(broker, "DBIRTH/n/d", birth({1: "level"}))
        wait_until(lambda: len(read(broker, "decode.births")) == 2, "the birth")
        broker.stop()
        broker.start()
        broker.cli("topic", "trim", "raw", "--offset", "end")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_stored_births_name_aliases(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker:
        send(broker, "DDATA/n/d", data(1, -7))
        assert wait_until(lambda: readings(read(broker, "out")), "the output") == [("level", -7)]
