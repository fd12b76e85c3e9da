"""A stored cluster of format 2.2 opens in later releases, and its rejected directories stay so.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import shutil
import tarfile
from pathlib import Path

from record_directories import without_owner

from support import stored
from support.cluster import Cluster
from support.kafka import Record, batch
from support.rebuilds import last_line, restore, wait_for_line, wait_until_whole
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "cluster-format-2.2.tar.xz"
VALUE = b"on all three"
REFUSED = 2


def record(directory):
    """Three members, a copy that started beside the third, and an older copy of the third."""
    cluster = Cluster(directory, 4, settings=stored.KEEP_FOREVER)
    spare = cluster.nodes.pop()
    first, second, third = cluster.nodes
    for node in (*cluster.nodes, spare):
        node.seeds = node.seeds[:3]
    with cluster:
        cluster.create_topic("t")
        cluster.produce("t", 0, batch([Record(None, VALUE, -1)]))
        third.stop()
        shutil.copytree(third.data_dir, spare.data_dir)
        shutil.copytree(third.data_dir, directory / "older")
        cluster.start(third)
        wait_until_whole(cluster)
        spare.node_id = None
        assert spare.try_start() == REFUSED
        third.stop()
        second.kill()
        shutil.copytree(third.data_dir, directory / "latest")
        restore(third, directory / "older")
        third.spawn()
        wait_for_line(third, "waiting for a healthy cluster")
    trees = {
        "node-1/data": first.data_dir,
        "node-2/data": second.data_dir,
        "node-3/data": directory / "latest",
        "refused": spare.data_dir,
        "outdated": third.data_dir,
    }
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for name, tree in trees.items():
            archive.add(tree, name, filter=without_owner)


def test_a_stored_cluster_opens_as_a_copy_at_new_addresses(tmp_path):
    unpack(ARCHIVE, tmp_path)
    with Cluster(tmp_path, settings=stored.KEEP_FOREVER) as cluster:
        assert [one.value for one in cluster.read("t")] == [VALUE]
        assert all("was copied or restored" in node.log() for node in cluster.nodes)


def test_stored_rejections_hold_without_another_node(tmp_path):
    unpack(ARCHIVE, tmp_path)
    cluster = Cluster(tmp_path, settings=stored.KEEP_FOREVER)
    node = cluster.nodes[2]
    try:
        restore(node, tmp_path / "refused")
        assert node.try_start() == REFUSED
        assert "node 3 already runs" in last_line(node)
        restore(node, tmp_path / "outdated")
        node.spawn()
        wait_for_line(node, "waiting for a healthy cluster")
        assert "is an older copy of node 3" in node.log()
    finally:
        cluster.close()
