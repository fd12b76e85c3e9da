"""The leader epochs of format 2.6 are reported by every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from record_directories import without_owner

from support.cluster import Cluster
from support.rebuilds import write_checked
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "cluster-epochs.tar.xz"
EPOCH = 1
NO_LEADER = -1


def record(directory):
    """The first node has reported the epoch of a partition of which it has no replica."""
    with Cluster(directory) as cluster:
        node, *others = cluster.nodes
        cluster.create_topic("elsewhere", replicas=[other.node_id for other in others])
        cluster.wait_until_in_sync("elsewhere")
        assert cluster.partitions("elsewhere", node)[0].epoch == EPOCH
        node.stop()
    # Without the identity of this file, the unpacked directory does not count as a copy.
    progress = node.data_dir / "sluice.progress"
    write_checked(progress, progress.read_text().partition("file=")[0])
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(node.data_dir, f"node-{node.node_id}/data", filter=without_owner)


def test_a_stored_node_reports_the_epoch_without_its_peers(tmp_path):
    unpack(ARCHIVE, tmp_path)
    cluster = Cluster(tmp_path)
    node = cluster.nodes[0]
    node.spawn()
    try:
        assert node.wait_until_serving() is None
        [partition] = cluster.partitions("elsewhere", node)
        assert (partition.leader, partition.epoch) == (NO_LEADER, EPOCH)
    finally:
        node.kill()
