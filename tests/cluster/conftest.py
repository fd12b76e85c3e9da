"""Fixtures of the cluster tests."""

import contextlib
import os
import random

import pytest

from faults import fault_disk, loop_disk
from support import network
from support.cluster import Cluster


@pytest.fixture
def seeded():
    """The randomness of one test. TEST_SEED repeats it."""
    seed = int(os.environ.get("TEST_SEED") or random.SystemRandom().randrange(1 << 32))
    print(f"TEST_SEED={seed}")
    return random.Random(seed)


@pytest.fixture
def faulty_disk(tmp_path):
    """A file system that fails or slows down on command. Request it before `make_cluster`."""
    if reason := fault_disk.why_not():
        pytest.skip(reason)
    disk = fault_disk.FaultDisk(tmp_path)
    yield disk
    disk.detach()


@pytest.fixture
def make_cluster(tmp_path):
    """Takes the arguments of `Cluster` after its directory. All nodes end with the test."""
    made = []

    def make(*arguments, start=True, kind=Cluster, **options):
        for option, module in (("namespaces", network), ("disks", loop_disk)):
            if options.get(option) and (reason := module.why_not()):
                pytest.skip(reason)
        cluster = kind(tmp_path / f"cluster-{len(made)}", *arguments, **options)
        made.append(cluster)
        stack.callback(cluster.close)
        if start:
            cluster.start()
        return cluster

    with contextlib.ExitStack() as stack:
        yield make
