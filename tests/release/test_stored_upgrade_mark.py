"""Only a member without the line `upgraded` (format 2.7) waits to check the others' releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest
from record_directories import without_owner

from support.cluster import Cluster
from support.rebuilds import write_checked
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "cluster-upgraded.tar.xz"


def record(directory):
    with Cluster(directory) as cluster:
        node = cluster.nodes[0]
        node.stop()
    # Without the identity of these files, the unpacked directory does not count as a copy.
    for progress in node.data_dir.glob("sluice.progress*"):
        lines = progress.read_text().splitlines(keepends=True)[:-1]
        write_checked(progress, "".join(line for line in lines if not line.startswith("file=")))
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(node.data_dir, f"node-{node.node_id}/data", filter=without_owner)


@pytest.mark.parametrize(
    ("name", "waits"), [(ARCHIVE.name, False), ("cluster-epochs.tar.xz", True)]
)
def test_only_the_first_start_after_an_upgrade_waits_for_other_members(tmp_path, name, waits):
    unpack(ARCHIVE.with_name(name), tmp_path)
    node = Cluster(tmp_path).nodes[0]
    with node:
        assert ("waiting for a running cluster to contact this node" in node.log()) == waits
