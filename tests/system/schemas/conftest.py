"""Fixtures of the tests of the schema registry."""

import pytest
from two_registries import Centre

from support import Broker
from support.registry import listen


@pytest.fixture
def broker(tmp_path):
    """A gateway with two shards, whose `registry` is on."""
    gateway = Broker(tmp_path / "gateway", {"shards": 2})
    gateway.registry = listen(gateway)
    with gateway:
        yield gateway
        print(gateway.log())


@pytest.fixture
def centre(tmp_path):
    with Centre(tmp_path / "centre") as started:
        yield started
