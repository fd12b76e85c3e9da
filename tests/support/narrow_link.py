"""A link that drops large packets without an ICMP error. Needs root and iptables."""

import contextlib
import subprocess
from collections.abc import Iterator

import pytest

from . import network
from .neighbours import only_loopback

# Leads across the link to whatever listens on 127.0.0.1.
FAR = "192.0.2.1"
DIRECTIONS = {"up": "--ctdir ORIGINAL", "down": "--ctdir REPLY", "both": ""}


@contextlib.contextmanager
def narrow_link(mtu: int, direction: str) -> Iterator[None]:
    """Moves this thread, and what it starts, into a network namespace with such a link."""
    if reason := network.why_not():
        pytest.skip(reason)
    crossing = f"-m conntrack --ctorigdst {FAR} {DIRECTIONS[direction]}"
    commands = [
        "ip link set lo mtu 1500 gso_max_segs 1",
        f"ip address add {FAR}/32 dev lo",
        f"iptables -t nat -A OUTPUT -d {FAR} -j DNAT --to 127.0.0.1",
        f"iptables -A INPUT {crossing} -m length --length {mtu + 1}: -j DROP",
    ]
    with only_loopback():
        for command in commands:
            subprocess.run(command.split(), check=True)
        yield
