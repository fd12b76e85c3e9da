"""Two stored gateways and their witness, with protocol version 2, open in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from record_directories import without_owner

from support import stored
from support.kafka import Record, batch
from support.stored_cluster import unpack
from support.two_gateways import WitnessedCluster, roles, wait_for_health

ARCHIVE = Path(__file__).parent / "cluster-witness.tar.xz"
VALUES = [b"on all three", b"on the first gateway and the witness"]


def record(directory):
    """The second gateway misses a record; then all are killed."""
    with WitnessedCluster(directory, settings=stored.KEEP_FOREVER) as cluster:
        wait_for_health(cluster.nodes[0], healthy=True, failures_tolerated=1)
        cluster.create_topic("t", configs={"min.insync.replicas": 3})
        cluster.produce("t", 0, batch([Record(None, VALUES[0], -1)]))
        cluster.cli("topic", "alter", "t", "--set", "min.insync.replicas=1")
        cluster.nodes[1].kill()
        cluster.produce("t", 0, batch([Record(None, VALUES[1], -1)]))
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for node in cluster.nodes:
            archive.add(node.data_dir, node.data_dir.relative_to(directory), filter=without_owner)


def test_a_stored_witness_brings_the_second_gateway_up_to_date(tmp_path):
    unpack(ARCHIVE, tmp_path)
    cluster = WitnessedCluster(tmp_path, settings=stored.KEEP_FOREVER)
    _, second, witness = cluster.nodes
    try:
        cluster.start(second, witness)
        assert roles(second) == {1: "data", 2: "data", 3: "witness"}
        assert second.admin_json("/cluster")["protocol_version"] >= 2
        assert [one.value for one in cluster.read("t")] == VALUES
    finally:
        cluster.close()
