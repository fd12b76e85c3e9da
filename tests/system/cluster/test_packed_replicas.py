"""Each replica packs for itself; copies and repairs carry the original batches."""

from support import wait_until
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
