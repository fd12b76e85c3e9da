"""Fixtures of the tests of transforms."""

import os

import pytest

from support import Broker


@pytest.fixture
def kills():
    """How often a test kills its broker."""
    return 30 if os.environ.get("TEST_SUITE") == "long" else 4


@pytest.fixture
def broker(tmp_path):
    """A gateway with two shards and a topic `raw` of one partition."""
    with Broker(tmp_path / "gateway", {"shards": 2}) as started:
        started.cli("topic", "create", "raw")
        yield started
        print(started.log())
