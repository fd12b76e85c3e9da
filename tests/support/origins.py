"""The header `_o`, which a mirror adds to each record."""

import struct


def source_position(header: bytes) -> tuple[int, int]:
    """The partition and offset in an `_o` header, binary or text."""
    if header.startswith(b"\x01"):
        return struct.unpack(">iq", header[-12:])
    partition, offset = header.split(b"/")[-2:]
    return int(partition), int(offset)
