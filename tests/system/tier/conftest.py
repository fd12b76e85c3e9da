"""A bucket, and a broker that uses it."""

import pytest

from support import Broker, garage
from support.s3 import Bucket, SeaweedFS


@pytest.fixture
def bucket(tmp_path):
    with Bucket(tmp_path) as bucket:
        yield bucket


@pytest.fixture
def seaweed_bucket(tmp_path):
    """A relay with faults in front of a real store."""
    if SeaweedFS.program() is None:
        pytest.skip("installing SeaweedFS needs micromamba")
    with SeaweedFS(tmp_path / "weed") as store, Bucket(tmp_path, store.port) as bucket:
        yield bucket


@pytest.fixture
def garage_store(tmp_path):
    if garage.Garage.program() is None:
        pytest.skip("installing Garage needs micromamba")
    with garage.Garage(tmp_path / "garage") as store:
        yield store


@pytest.fixture
def garage_bucket(tmp_path, garage_store):
    """The same relay in front of Garage."""
    with Bucket(tmp_path, garage_store.port) as bucket:
        bucket.credentials_file.write_text(garage.CREDENTIALS)
        bucket.settings["tier.region"] = garage.REGION
        yield bucket


@pytest.fixture
def broker(tmp_path, bucket):
    with Broker(tmp_path / "gateway", bucket.settings) as broker:
        yield broker
    assert "X-Amz" not in broker.log()
