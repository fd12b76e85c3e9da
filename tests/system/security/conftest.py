"""Fixtures of the security tests."""

import pytest

from support.secure import Site


@pytest.fixture
def site(tmp_path):
    """A running site with two shards and the user `ada`, who may do nothing."""
    with Site(tmp_path, {"shards": 2, "memory": "256M"}) as site:
        site.add_user("ada")
        yield site
