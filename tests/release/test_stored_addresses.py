"""Stored addresses (format 2.3) let a site of a later release start without a name server.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile

import pytest
from record_directories import without_owner

from support import network
from support.named_cluster import NAMES, NamedCluster
from support.stored_cluster import HERE, unpack

ARCHIVE = HERE / "addresses.tar.xz"


def record(directory):
    """Only the addresses: a member ignores them in a directory that is a copy."""
    with NamedCluster(directory, "listen", namespaces=True) as site:
        for name in NAMES:
            site.wait_until_remembered(name, *site.nodes)
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for file in (node.data_dir / "sluice.addresses" for node in site.nodes):
            archive.add(file, file.relative_to(directory), filter=without_owner)


@pytest.mark.root
def test_stored_addresses_lead_to_the_listeners_and_the_peers(tmp_path):
    if reason := network.why_not():
        pytest.skip(reason)
    with NamedCluster(tmp_path, "listen", namespaces=True) as site:
        for node in site.nodes:
            node.kill()
        unpack(ARCHIVE, tmp_path)
        site.set_names({})
        site.start()
        site.create_topic("t")
