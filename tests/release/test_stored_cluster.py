"""A single node's directory grows into a cluster, and a stored cluster opens in later releases.

`record` made the archive of format 2. It is not run again: the point is that the bytes are old.
"""

import shutil
import tarfile
from pathlib import Path

import json_file
import pytest
import stored
from record_directories import without_owner

from support import wait_until
from support.cluster import Cluster
from support.kafka import EARLIEST, Connection, Record, batch

HERE = Path(__file__).parent
ARCHIVE = HERE / "cluster-format-2.tar.xz"
EXPECTED = HERE / "cluster-format-2.json"
NEW = Record(b"new", b"after the upgrade", 1_750_000_000_000)


def unpack(path, target):
    with tarfile.open(path) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(target)


def topics_of(cluster):
    return cluster.ask("Metadata", 12, topics=None, allow_auto_topic_creation=False).topics


def wait_for_three_replicas(cluster):
    for topic in topics_of(cluster):
        cluster.wait_for_partitions(
            topic.name, lambda one: one.in_sync == [1, 2, 3], f"three replicas of {topic.name}"
        )
        cluster.wait_until_in_sync(topic.name)


def at_leader(cluster, name, index, step):
    """Repeats a read-only step until no change of the leader interrupts it."""

    def attempt():
        try:
            with Connection(cluster.leader(name, index).bootstrap) as kafka:
                return [step(kafka)]
        except AssertionError:
            return None

    return wait_until(attempt, f"a read of {name}-{index}")[0]


def contents(cluster):
    """As `stored.contents`, from the leaders."""

    def partition(name, index):
        start = at_leader(cluster, name, index, lambda kafka: kafka.offset(name, index, EARLIEST))
        records = at_leader(cluster, name, index, lambda kafka: kafka.read(name, index))
        end = cluster.end_offset(name, index)
        return {"start": start, "end": end, "records": [stored.row(one) for one in records]}

    with Connection(cluster.live()[0].bootstrap) as kafka:
        topics = {
            topic.name: {
                "id": str(topic.topic_id),
                "configs": stored.own_configs(kafka, topic.name),
                "partitions": [partition(topic.name, n) for n in range(len(topic.partitions))],
            }
            for topic in topics_of(cluster)
            if not topic.name.startswith(("__", stored.TRANSFORMED_PREFIX))
        }
    return {"cluster_id": cluster.metadata().cluster_id, "topics": topics}


def committed(cluster, group):
    def attempt():
        with Connection(cluster.coordinator(group).bootstrap) as kafka:
            return stored.is_group_loaded(kafka, group) and [stored.committed(kafka, group)]

    return wait_until(attempt, f"the offsets of {group}")[0]


def assert_survives_the_first_node(cluster, expected, expected_contents):
    """The other two have all records, offsets and producers, and accept more."""
    wait_for_three_replicas(cluster)
    cluster.nodes[0].kill()
    assert contents(cluster) == expected_contents
    assert_clients_continue(cluster, expected)


def assert_clients_continue(cluster, expected):
    """Groups have their offsets, and the resends of producers are recognised."""
    for group, offsets in expected["groups"].items():
        assert committed(cluster, group) == offsets
    for producer in expected["producers"]:
        place = producer["topic"], producer["partition"]
        end = cluster.end_offset(*place)
        for sent in producer["batches"]:
            assert cluster.produce(*place, bytes.fromhex(sent["hex"])) == sent["base_offset"]
        identity = producer["id"], producer["epoch"], producer["next_sequence"]
        assert cluster.produce(*place, batch([NEW], producer=identity)) == end


@pytest.mark.parametrize("name", [pytest.param("killed", marks=pytest.mark.default), "stopped"])
def test_a_directory_of_format_1_grows_to_three_replicas(name, tmp_path):
    expected = json_file.read(HERE / f"format-1/{name}.json")
    unpack(HERE / f"format-1/{name}.tar.xz", tmp_path)
    cluster = Cluster(tmp_path / "cluster", settings=stored.KEEP_FOREVER)
    first = cluster.nodes[0]
    first.settings["shards"] = expected["shards"]
    shutil.move(tmp_path / "gateway/data", first.data_dir)
    with cluster:
        assert "format=2\n" in (first.data_dir / "sluice.meta").read_text()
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
