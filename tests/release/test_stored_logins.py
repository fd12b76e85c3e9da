"""A witness knows from its catalog (format 1.65) that the other members have logins.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import contextlib
import tarfile
from pathlib import Path

from record_directories import without_owner

from support import wait_until
from support.cluster import Cluster
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "cluster-logins.tar.xz"


def with_witness(directory):
    cluster = Cluster(directory)
    cluster.nodes[2].settings["cluster.witness"] = True
    return cluster


def wait_for_refusal(witness):
    def is_refused():
        with contextlib.suppress(OSError):
            return witness.admin("POST", "/mirrors/none/pause", as_owner=False)[0] == 403

    wait_until(is_refused, "the refusal")


def record(directory):
    cluster = with_witness(directory)
    *gateways, witness = cluster.nodes
    passwords = directory / "passwords"
    passwords.touch(0o600)
    for node in gateways:
        node.settings["mqtt.password.file"] = str(passwords)
    for node in cluster.nodes:
        node.spawn()
    try:
        wait_for_refusal(witness)
    finally:
        for node in reversed(cluster.nodes):
            node.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(witness.data_dir, f"node-{witness.node_id}/data", filter=without_owner)


def test_a_witness_without_a_majority_needs_proof(tmp_path):
    unpack(ARCHIVE, tmp_path)
    witness = with_witness(tmp_path).nodes[2]
    witness.spawn()
    try:
        wait_for_refusal(witness)
    finally:
        witness.kill()
