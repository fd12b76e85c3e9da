"""Deployments, modules, checkpoints and watermarks (format 1.2) hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest
import stored

from support import Broker
from support.transforms import deploy, listed, produce, read_until

ARCHIVE = Path(__file__).parent / "transforms.tar.xz"


def copying_module():
    """A module that writes every record unchanged, assembled here so that it holds no SDK."""

    def vector(items):
        return bytes([len(items)]) + b"".join(items)

    def sized(content):
        size = len(content)
        return bytes([size] if size < 128 else [size & 127 | 128, size >> 7]) + content

    i32, zero, buffer, length = b"\x7f", b"\x41\x00", b"\x41\x10", b"\x41\x80\x20"
    arities = {
        "check_abi_version_2": 0,
        "read_batch_header": 10,
        "read_next_record": 5,
        "write_record": 2,
    }
    types = [b"\x60" + vector([i32] * n) + vector([i32] * (n > 0)) for n in arities.values()]
    imports = [
        sized(b"redpanda_transform") + sized(name.encode()) + bytes([0, index])
        for index, name in enumerate(arities)
    ]
    read_header, read_record = zero * 10 + b"\x10\x01\x1a", zero * 3 + buffer + length + b"\x10\x02"
    loop = b"\x03\x40" + read_header + buffer + read_record + b"\x10\x03\x1a\x0c\x00\x0b"
    sections = {
        1: types,
        2: imports,
        3: [b"\x00"],
        5: [b"\x00\x01"],
        7: [sized(b"memory") + b"\x02\x00", sized(b"_start") + b"\x00\x04"],
        10: [sized(b"\x00" + loop + b"\x0b")],
    }
    body = b"".join(bytes([number]) + sized(vector(items)) for number, items in sections.items())
    return b"\0asm\x01\0\0\0" + body


def record(directory):
    """The broker is killed with outputs that are ahead of their checkpoint."""
    file = directory / "copy.wasm"
    file.write_bytes(copying_module())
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
