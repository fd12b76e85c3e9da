"""Each replica packs for itself; copies and repairs carry the original batches."""

from support import wait_until
from support.old_releases import old_binary
from support.repair import TOPIC, files, flip, packed_cluster, wait_for_repair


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
