"""A gateway on a disk that a test fills."""

import errno
import itertools
import os

# The sizes of a gateway: the journals of a server alone would fill the disk.
GATEWAY = ["--memory", "130M", "--shards", "1"]


def fill(path, leave_bytes):
    """Takes all free room of the file system but `leave_bytes`."""
    with open(path, "wb") as ballast:
        room = os.statvfs(path.parent)
        size = max(0, room.f_bavail * room.f_frsize - leave_bytes)
        os.posix_fallocate(ballast.fileno(), 0, max(1, size))


def exhaust(ballast, resources=("blocks", "inodes")):
    """Takes every free block or inode, also those reserved for root, with files in `ballast`."""
    ballast.mkdir(exist_ok=True)
    with open(ballast / "blocks", "ab") as blocks:
        if "inodes" in resources:
            for number in itertools.count(len(os.listdir(ballast))):
                if not _fits(os.mknod, ballast / str(number)):
                    break
        size = 1 << 30 if "blocks" in resources else 0
        while size >= 1024:
            end = os.fstat(blocks.fileno()).st_size
            if not _fits(os.posix_fallocate, blocks.fileno(), end, size):
                size //= 2


def _fits(allocate, *arguments):
    try:
        allocate(*arguments)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        return False
    return True
