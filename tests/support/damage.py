"""The ways in which a file of a stopped broker can come back with less than it had."""

import os
import shutil
from pathlib import Path

KINDS = ["missing", "empty", "cut", "zeroed", "flipped", "older"]


def used_bytes(path: Path) -> int:
    """The length of a file without the zeros at its end."""
    return len(path.read_bytes().rstrip(b"\0"))


def damage(path: Path, kind: str, position: int = 0, older: Path | None = None) -> None:
    """Cuts or zeroes a file from `position` on, flips a bit there, or replaces the whole file.

    `older` is an earlier version of the file. If that does not exist, neither did the file.
    """
    if kind == "missing" or (kind == "older" and not (older and older.exists())):
        path.unlink()
        return
    if kind == "older" and older:
        shutil.copyfile(older, path)
    with path.open("r+b") as file:
        length = os.fstat(file.fileno()).st_size
        if kind in ("empty", "cut"):
            file.truncate(position if kind == "cut" else 0)
        elif kind == "zeroed":
            file.truncate(position)
            file.truncate(length)
        elif kind == "flipped":
            wrong = bytes([os.pread(file.fileno(), 1, position)[0] ^ 1])
            os.pwrite(file.fileno(), wrong, position)
        os.fsync(file.fileno())
