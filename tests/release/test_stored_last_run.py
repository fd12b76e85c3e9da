"""The stored settings and a member's second copies, of format 1.40, work in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import shutil
import tarfile
from pathlib import Path

from record_directories import without_owner

from support import stored
from support.cluster import Cluster
from support.kafka import Record, batch
from support.rebuilds import write_checked
from support.stored_cluster import unpack
from support.torn_writes import wait_for_contacts

ARCHIVE = Path(__file__).parent / "last-run.tar.xz"
VALUE = b"on two"


def with_passwords(directory):
    """The stored path of the password file is relative, so that it holds in any directory."""
    settings = stored.KEEP_FOREVER | {"mqtt.password.file": "passwords"}
    cluster = Cluster(directory, settings=settings)
    for node in cluster.nodes:
        node.prefix = ["env", "--chdir", str(directory), *node.prefix]
    return cluster


def record(directory):
    """The third node is dead."""
    (directory / "passwords").touch(0o600)
    with with_passwords(directory) as cluster:
        *living, dead = cluster.nodes
        cluster.create_topic("t")
        dead.kill()
        wait_for_contacts(living)
        cluster.produce("t", 0, batch([Record(None, VALUE, -1)]))
        for node in living:
            node.pause()
        for node in living:
            node.kill()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for node in living:
            # Without the identity of these files, the unpacked directory does not count as a copy.
            for progress in node.data_dir.glob("sluice.progress*"):
                write_checked(progress, progress.read_text().partition("file=")[0])
            archive.add(node.data_dir, f"node-{node.node_id}/data", filter=without_owner)


def test_two_stored_nodes_serve_without_their_small_files_and_their_passwords(tmp_path):
    unpack(ARCHIVE, tmp_path)
    cluster = with_passwords(tmp_path)
    cluster.nodes.pop()
    for node in cluster.nodes:
        shutil.rmtree(node.data_dir / "heads")
        for name in ("sluice.meta", "sluice.progress"):
            (node.data_dir / name).unlink()
    with cluster:
        assert [one.value for one in cluster.read("t")] == [VALUE]
        assert all("depends on a damaged file" in node.log() for node in cluster.nodes)
