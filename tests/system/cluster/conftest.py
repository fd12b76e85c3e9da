"""Fixtures of the cluster tests."""

import pytest

from support import fault_disk


@pytest.fixture
def faulty_disk(tmp_path):
    """A file system that fails or slows down on command. Request it before `make_cluster`."""
    if reason := fault_disk.why_not():
        pytest.skip(reason)
    disk = fault_disk.FaultDisk(tmp_path)
    yield disk
    disk.detach()
