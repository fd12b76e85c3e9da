"""Network namespaces on one switch, with links that can be cut in either direction.

    this process -- switch namespace (a bridge) -- one namespace for each node

A cut drops packets silently at the receiver, so nobody sees a reset. Needs root and iptables.
"""

import os
import subprocess
from collections.abc import Iterable
from pathlib import Path

from support import installed, router
from support.broker_process import free_port

# Stands for this process in `Network.drop`.
CLIENTS = -1


def why_not() -> str | None:
    """Why this machine cannot build a `Network`, or None if it can."""
    return router.why_not() or installed.why_not("iptables-restore")


def _run(*command: str, stdin: str = "") -> str:
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise AssertionError(f"{' '.join(command)}: {result.stderr}")
    return result.stdout


class Network:
    """`count` namespaces, numbered from 0. `close` removes them."""

    def __init__(self, count: int) -> None:
        # No other test process has this port, so the names derived from it are free.
        number = free_port()
        self._name = f"sl{number}"
        # One of 4,096 blocks of 16 addresses in the benchmarking range (RFC 2544).
        block = number % 4096
        self._network, self._first = f"198.18.{block // 16}", block % 16 * 16
        self._switch = f"{self._name}s"
        self._namespaces = [f"{self._name}n{index}" for index in range(count)]
        self._dropped: set[tuple[int, int]] = set()
        try:
            self._build()
        except BaseException:
            self.close()
            raise

    def address(self, index: int) -> str:
        """The IP address of a node, or of CLIENTS."""
        return f"{self._network}.{self._first + 4 + index}"

    def prefix(self, index: int) -> list[str]:
        """Runs a command in a node's namespace, with the same process id and mounts."""
        return ["nsenter", f"--net=/run/netns/{self._namespaces[index]}"]

    def drop(self, links: Iterable[tuple[int, int]]) -> None:
        """Also drops the packets of each (sender, receiver). Either may be CLIENTS."""
        self._dropped.update(links)
        self._apply()

    def heal(self) -> None:
        """Passes all packets again."""
        self._dropped.clear()
        self._apply()

    def sent_bytes(self, index: int) -> int:
        """Bytes that a node has sent, with the headers of every layer."""
        table = _run(*self.prefix(index), "cat", "/proc/net/dev")
        return next(int(line.split()[9]) for line in table.splitlines() if "eth0:" in line)

    def close(self) -> None:
        """Removes the namespaces and their devices."""
        subprocess.run(["ip", "link", "del", self._name], capture_output=True, check=False)
        for name in (self._switch, *self._namespaces):
            if Path("/run/netns", name).exists():
                _run("ip", "netns", "del", name)

    def _build(self) -> None:
        switch = ("ip", "-n", self._switch)
        _run("ip", "netns", "add", self._switch)
        _run(*switch, "link", "add", "bridge0", "up", "type", "bridge")
        self._plug_in(CLIENTS, str(os.getpid()), self._name, ("ip",))
        for index, name in enumerate(self._namespaces):
            _run("ip", "netns", "add", name)
            _run("ip", "-n", name, "link", "set", "lo", "up")
            self._plug_in(index, name, "eth0", ("ip", "-n", name))

    def _plug_in(self, index: int, namespace: str, device: str, ip: tuple[str, ...]) -> None:
        port, switch = f"port{index + 1}", ("ip", "-n", self._switch)
        peer = ("peer", "name", device, "netns", namespace)
        _run(*switch, "link", "add", port, "type", "veth", *peer)
        _run(*switch, "link", "set", port, "master", "bridge0", "up")
        _run(*ip, "addr", "add", f"{self.address(index)}/28", "dev", device)
        _run(*ip, "link", "set", device, "up")

    def _apply(self) -> None:
        for index in range(len(self._namespaces)):
            senders = [sender for sender, receiver in self._dropped if receiver == index]
            rules = [f"-A INPUT -s {self.address(sender)} -j DROP" for sender in senders]
            # The namespace of this process gets no rules.
            if (index, CLIENTS) in self._dropped:
                rules.append(f"-A OUTPUT -d {self.address(CLIENTS)} -j DROP")
            table = "\n".join(["*filter", *rules, "COMMIT", ""])
            _run(*self.prefix(index), "iptables-restore", stdin=table)
