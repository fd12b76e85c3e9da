"""Deployments, modules, checkpoints and watermarks (format 1.2) hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest
from stored_services import write_module

from support import Broker, stored
from support.producers import produce
from support.transforms import deploy, listed, read_until

ARCHIVE = Path(__file__).parent / "transforms.tar.xz"


def record(directory):
    """The broker is killed with outputs that are ahead of their checkpoint."""
    file = write_module(directory)
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        broker.cli("topic", "create", "raw")
        produce(broker, "raw", ["before"])
        deploy(broker, "copy", file, "-i raw -o out")
        deploy(broker, "held", file, "-i raw -o later")
        broker.cli("transform", "pause", "held")
        produce(broker, "raw", ["a", "b"])
        read_until(broker, "out", "b")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_stored_transforms_go_on_without_repeating_a_record(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker:
        produce(broker, "raw", ["c"])
        assert read_until(broker, "out", "c") == ["a", "b", "c"]
        # All three went through the module, so the watermark kept the first two out.
        assert broker.metrics().total("sluice_transform_read_records_total") == 3
        assert listed(broker)["held"]["state"] == "paused"
        broker.cli("transform", "resume", "held")
        assert read_until(broker, "later", "c") == ["a", "b", "c"]
