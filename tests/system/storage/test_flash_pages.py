"""A file and its second copy do not share a flash page on ext4."""

import fcntl
import os
import struct

import pytest

from support import Broker, wait_until

FIBMAP = 1
PAGE_BYTES = 16384
COPIED = [
    "sluice.meta",
    "sluice.identity",
    "sluice.catalog",
    "sluice.clock",
    "sluice.clock.copy",
    "journal/layout",
    "journal/layout.tmp",
    "journal/shard-000/checkpoint",
    "journal/shard-000/checkpoint.tmp",
]


def pages(path):
    """The pages of the device that hold the content of a file."""
    with path.open("rb") as file:
        os.fsync(file.fileno())
        block_bytes = os.fstatvfs(file.fileno()).f_bsize
        numbers = range(-(-path.stat().st_size // block_bytes))
        mapped = (fcntl.ioctl(file, FIBMAP, struct.pack("i", number)) for number in numbers)
        return {struct.unpack("i", block)[0] * block_bytes // PAGE_BYTES for block in mapped}


def sharing_a_page(root):
    """The files with a second copy that share a page with any other such file or the catalog."""
    paths = [*(root / name for name in COPIED), *root.glob("logs/__cluster_metadata*/*.log")]
    used = {path: pages(path) for path in paths}
    return {a.name for a in paths for b in paths if a != b and used[a] & used[b]}


def rewrite_plainly(root):
    """Writes the files one after the other, as release 0.3.0 or a restore does."""
    for name in COPIED:
        content = (root / name).read_bytes()
        (root / name).unlink()
        with (root / name).open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())


@pytest.mark.default
def test_new_and_existing_directories_have_their_copies_in_separate_pages(tmp_path, loop_disk):
    root = loop_disk(megabytes=1024).mount / "data"
    with Broker(tmp_path / "gateway", {"data.dir": str(root)}) as gateway:
        wait_until((root / "sluice.clock.copy").exists, "the clock history")
        gateway.stop()
        assert sharing_a_page(root) == set()
        rewrite_plainly(root)
        assert sharing_a_page(root)
        gateway.start()
        gateway.kill()
        assert sharing_a_page(root) == set()
        inode = (root / "sluice.meta").stat().st_ino
        gateway.start()
        assert (root / "sluice.meta").stat().st_ino == inode
        assert "damaged" not in gateway.log()
