"""A gateway on a disk that a test fills."""

import os

# The sizes of a gateway: the journals of a server alone would fill the disk.
GATEWAY = ["--memory", "130M", "--shards", "1"]


def fill(path, leave_bytes):
    """Takes all free room of the file system but `leave_bytes`."""
    with open(path, "wb") as ballast:
        room = os.statvfs(path.parent)
        size = max(0, room.f_bavail * room.f_frsize - leave_bytes)
        os.posix_fallocate(ballast.fileno(), 0, max(1, size))
