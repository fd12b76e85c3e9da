"""Stored contacts and marks of format 2.4 let two nodes of three go on in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from record_directories import without_owner

from support import stored
from support.cluster import Cluster
from support.kafka import Record, batch
from support.rebuilds import write_checked
from support.stored_cluster import unpack
from support.torn_writes import tear, wait_for_contacts

ARCHIVE = Path(__file__).parent / "cluster-contacts.tar.xz"
VALUE = b"on two"


def record(directory):
    """The third node is dead. The first has a torn write, and the second the marks of one."""
    with Cluster(directory, settings=stored.KEEP_FOREVER) as cluster:
        *living, dead = cluster.nodes
        cluster.create_topic("t")
        dead.kill()
        wait_for_contacts(living)
        cluster.produce("t", 0, batch([Record(None, VALUE, -1)]))
        for node in living:
            node.pause()
        for node in living:
            node.kill()
            tear(node)
        living[1].spawn()
        wait_for_contacts(living[1:])
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for node in living:
            # Without the identity of this file, the unpacked directory does not count as a copy.
            progress = node.data_dir / "sluice.progress"
            write_checked(progress, progress.read_text().partition("file=")[0])
            archive.add(node.data_dir, f"node-{node.node_id}/data", filter=without_owner)


def test_two_stored_nodes_with_torn_writes_serve_without_the_third(tmp_path):
    unpack(ARCHIVE, tmp_path)
    cluster = Cluster(tmp_path, settings=stored.KEEP_FOREVER)
    cluster.nodes.pop()
    with cluster:
        assert [one.value for one in cluster.read("t")] == [VALUE]
        assert all("may have lost acknowledged records" in node.log() for node in cluster.nodes)
