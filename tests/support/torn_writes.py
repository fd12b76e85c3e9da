"""Torn journal commits, and the contacts that decide whom a node with one waits for."""

import struct

from .cluster import Node
from .waiting import wait_until

RING = "journal/shard-000/ring-0000.journal"
# Magic, CRC, length, version, logarithm of the block, number, acknowledged, incarnation, last CRC.
HEADER = struct.Struct("<4sIIHHQQQI")
SECTOR_BYTES = 512


def tear(node: Node, *, has_gap: bool = False) -> None:
    """Adds an invalid commit to a stopped node. Without a gap it looks like a corrupt one."""
    with (node.data_dir / RING).open("r+b") as file:
        ring, position, crc = file.read(), 0, 0
        while (header := HEADER.unpack_from(ring, position))[0] == b"SLJ1" and header[-1] == crc:
            magic, crc, length, version, block, number, _, run, _ = header
            position += length + -length % (1 << block)
        length = 2 * SECTOR_BYTES
        torn = HEADER.pack(magic, 1, length, version, block, number + 1, number, run, crc)
        file.seek(position)
        file.write(torn.ljust(length, b"\0" if has_gap else b"x"))


def wait_for_contacts(nodes: list[Node]) -> None:
    """Waits until the journal of each node names exactly the others as its contacts."""

    def has_stored(node: Node) -> bool:
        others = sorted(one.node_id or 0 for one in nodes if one is not node)
        value = (node.data_dir / RING).read_bytes().rpartition(b"contacts")[2]
        return value.startswith(bytes([1, len(others), *others]), 1)

    wait_until(lambda: all(map(has_stored, nodes)), f"the contacts of {nodes}")
