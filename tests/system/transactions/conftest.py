"""Fixtures of the tests of transactions. Cases with `kafka` in their id check the test itself."""

import itertools

import pytest

from support.cluster import Cluster
from support.kafka_cluster import KafkaCluster

# Kafka looks for expired transactions every ten seconds by default.
KAFKA_SETTINGS = {"transaction.abort.timed.out.transaction.cleanup.interval.ms": 200}
_numbers = itertools.count()


def _unstarted(make, deployment, **options):
    if deployment == "kafka":
        return make(1, KAFKA_SETTINGS, kind=KafkaCluster, **options)
    site = make(3 if deployment == "cluster" else 1, {"shards": 2}, kind=Cluster, **options)
    if deployment == "single":
        site.nodes[0].seeds = []
    return site


@pytest.fixture
def make_site(make_cluster):
    """Makes `kafka`, a `single` node or a `cluster` of three, which the test starts."""
    return lambda deployment, **options: _unstarted(
        make_cluster, deployment, start=False, **options
    )


@pytest.fixture(scope="module", params=["kafka", "single", "cluster"])
def site(request, tmp_path_factory):
    """Running brokers that the cases of a file share."""
    directory = tmp_path_factory.mktemp(request.param)
    with _unstarted(lambda *arguments, kind: kind(directory, *arguments), request.param) as started:
        started.is_kafka = request.param == "kafka"
        yield started


@pytest.fixture
def topic(site):
    """A new topic with two partitions. Its name also serves as a transactional id and a group."""
    name = f"case-{next(_numbers)}"
    site.create_topic(name, 2)
    return name
