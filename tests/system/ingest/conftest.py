"""Fixtures of the tests of HTTP ingest."""

import pytest

from support import Broker
from support.http_ingest import Http, listen


@pytest.fixture
def broker(tmp_path):
    """A gateway with two shards and `http.listen`."""
    broker = Broker(tmp_path / "gateway", {"shards": 2})
    listen(broker)
    with broker:
        yield broker
        print(broker.log())


@pytest.fixture
def client(broker):
    """A connection to it."""
    return Http(listen(broker))
