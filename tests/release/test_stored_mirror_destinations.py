"""Format 1.23: earlier destinations in mirror state kind 13, and earlier cursors (kind 17).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile

import pytest

from support import stored
from support.stored_destinations import ARCHIVE, central, exchange

__all__ = ["central"]


def record(directory):
    with stored.central_broker(directory) as central:
        exchange(directory, central, "old", 0)
        exchange(directory, central, "new", 1)
        central.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for name in ("gateway/data", "central/data"):
            archive.add(directory / name, name)


@pytest.mark.default
def test_the_earlier_targets_continue(tmp_path, central):
    exchange(tmp_path, central, "old", 2)
