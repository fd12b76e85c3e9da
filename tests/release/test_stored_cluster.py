"""A single node's directory grows into a cluster, and a stored cluster opens in later releases.

`record` made the archive of format 2. It is not run again: the point is that the bytes are old.
"""

import shutil
import tarfile

import json_file
import pytest
from record_directories import without_owner

from support import stored, wait_until
from support.cluster import Cluster
from support.kafka import Connection, batch
from support.stored_cluster import (
    HERE,
    NEW,
    assert_clients_continue,
    contents,
    topics_of,
    unpack,
    wait_for_three_replicas,
)

ARCHIVE = HERE / "cluster-format-2.tar.xz"
EXPECTED = HERE / "cluster-format-2.json"


def assert_survives_the_first_node(cluster, expected, expected_contents):
    """The other two have all records, offsets and producers, and accept more."""
    wait_for_three_replicas(cluster)
    cluster.nodes[0].kill()
    assert contents(cluster) == expected_contents
    assert_clients_continue(cluster, expected)


@pytest.mark.parametrize("name", [pytest.param("killed", marks=pytest.mark.default), "stopped"])
def test_a_directory_of_format_1_grows_to_three_replicas(name, tmp_path):
    expected = json_file.read(HERE / f"format-1/{name}.json")
    unpack(HERE / f"format-1/{name}.tar.xz", tmp_path)
    cluster = Cluster(tmp_path / "cluster", settings=stored.KEEP_FOREVER)
    first = cluster.nodes[0]
    first.settings["shards"] = expected["shards"]
    shutil.move(tmp_path / "gateway/data", first.data_dir)
    with cluster:
        assert "format=4+extended-rules\n" in (first.data_dir / "sluice.meta").read_text()
        assert "__consumer_offsets" in [topic.name for topic in topics_of(cluster)]
        assert_survives_the_first_node(cluster, expected, expected["gateway"])


def record(directory):
    """One node grows to three; after a failover one is stopped and two are killed."""
    cluster = Cluster(directory, settings=stored.KEEP_FOREVER)
    first = cluster.nodes[0]
    seeds, first.seeds = first.seeds, []
    offsets = [["grown", 0, 1, "note"]]
    with first, Connection(first.bootstrap) as kafka:
        first.cli("topic", "create", "grown", "--partitions", 2)
        first.cli("produce", "grown", "--partition", 0, stdin="one\ntwo\nthree\n")
        wait_until(lambda: stored.is_group_loaded(kafka, "billing"), "the coordinator")
        stored.commit(kafka, "billing", offsets)
        producer_id, epoch = stored.new_producer(kafka)
    first.seeds = seeds
    with cluster:
        wait_for_three_replicas(cluster)
        cluster.create_topic("replicated", 3, configs={"segment.ms": 86_400_000})
        first.kill()
        sent = batch([NEW], producer=(producer_id, epoch, 0))
        batches = [{"hex": sent.hex(), "base_offset": cluster.produce("replicated", 0, sent)}]
        cluster.cli("topic", "trim", "grown", "--partition", 0, "--offset", 1)
        cluster.start(first)
        wait_for_three_replicas(cluster)
        producer = {"topic": "replicated", "partition": 0, "id": producer_id, "epoch": epoch}
        expected = {
            "contents": contents(cluster),
            "groups": {"billing": offsets},
            "producers": [producer | {"batches": batches, "next_sequence": 1}],
        }
        first.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for node in cluster.nodes:
            archive.add(node.data_dir, node.data_dir.relative_to(directory), filter=without_owner)
    json_file.write(EXPECTED, expected)


@pytest.mark.default
def test_a_stored_cluster_opens_whole_at_new_addresses(tmp_path):
    expected = json_file.read(EXPECTED)
    unpack(ARCHIVE, tmp_path)
    with Cluster(tmp_path, settings=stored.KEEP_FOREVER) as cluster:
        assert_survives_the_first_node(cluster, expected, expected["contents"])
