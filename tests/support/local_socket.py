"""Connections through a broker's local socket, which prove that its owner makes them."""

import http.client
import socket

from .waiting import PATIENCE_SECONDS

HEADER = "sluice-local-socket"


def connect(path: str) -> socket.socket:
    """A connection to the socket at a path."""
    client = socket.socket(socket.AF_UNIX)
    client.settimeout(PATIENCE_SECONDS)
    client.connect(path)
    return client


def announced_path(host: str, admin_port: int) -> str | None:
    """The socket that an admin listener names, if the broker has one."""
    probe = http.client.HTTPConnection(host, admin_port, timeout=PATIENCE_SECONDS)
    try:
        probe.request("GET", "/healthz")
        path, separator, _ = probe.getresponse().getheader(HEADER, "").partition("; id=")
    finally:
        probe.close()
    return path if separator else None
