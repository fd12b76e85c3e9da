"""Each replica packs for itself; copies and repairs carry the original batches."""

from test_repair import SCRUB, TOPIC, files, flip, wait_for_repair

from support import wait_until
from support.kafka import Record, batch
from support.old_releases import old_binary
from support.readings import readings


def packed_cluster(make_cluster):
    cluster = make_cluster(settings={**SCRUB, "storage.pack": "always"})
    cluster.create_topic(TOPIC, configs={"segment.bytes": 600_000, "retention.ms": -1})
    values = [b"".join(readings(700, seed)) for seed in range(30)]
    for value in values:
        cluster.produce(TOPIC, 0, batch([Record(None, value, 1_790_000_000_000)]))
    for node in cluster.nodes:
        wait_until(lambda node=node: len(files(node, suffix="pack")) >= 3, f"{node} to pack")
    return cluster, values


def test_a_corrupt_block_is_repaired_from_a_packed_leader(make_cluster):
    cluster, values = packed_cluster(make_cluster)
    follower = cluster.others(cluster.leader(TOPIC))[0]
    flip(files(follower, suffix="pack")[1], 1000)
    wait_for_repair(follower)
    cluster.wait_until_in_sync(TOPIC)
    wait_until(lambda: len(files(follower, suffix="pack")) >= 3, "the copy to be packed")
    assert [record.value for record in cluster.read(TOPIC)] == values
    cluster.assert_replicas_identical(TOPIC)


def test_e69becd_refuses_a_member_with_packed_segments(make_cluster):
    cluster, _ = packed_cluster(make_cluster)
    node = cluster.nodes[1]
    node.stop()

    def contents():
        return {path: path.read_bytes() for path in node.data_dir.rglob("*") if path.is_file()}

    before, node.program = contents(), old_binary("e69becd")
    del node.settings["storage.pack"]
    assert node.try_start() == 2
    assert "has format 4" in node.log()
    assert contents() == before
