"""Three nodes that know each other by name, with a hosts file and a name server of their own."""

import socket
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from support.loop_disk import UNSHARE_MOUNTS

from .cluster import Cluster, Node
from .network import CLIENTS
from .waiting import wait_until

# The nodes talk to each other in this network, which exists only in their namespaces.
SUBNET = "10.77.0"
NAMES = {f"gw{number}": f"{SUBNET}.{number}" for number in (1, 2, 3)}
PORT = 33145
MOUNT = 'mount --bind $0/hosts /etc/hosts && mount --bind $0/resolv /etc/resolv.conf && exec "$@"'


class NamedCluster(Cluster):
    """`own_name` is the key that has a node's own name: "advertise", "listen" or "seeds" alone."""

    def __init__(self, directory: Path, own_name: str, **options: Any) -> None:
        self._name_server = socket.socket(type=socket.SOCK_DGRAM)
        super().__init__(directory, **options)
        assert self.network, "the cluster has no namespaces"
        self._directory = directory
        self._name_server.bind((self.network.address(CLIENTS), 53))
        self.set_names(NAMES)
        for node, (name, address) in zip(self.nodes, NAMES.items(), strict=True):
            node.prefix += [*UNSHARE_MOUNTS, "sh", "-c", MOUNT, str(directory)]
            self.move(node, address)
            node.seeds = [f"{one}:{PORT}" for one in NAMES]
            node.rpc_address = f"{name if own_name == 'listen' else '0.0.0.0'}:{PORT}"
            if own_name == "advertise":
                node.settings["rpc.advertise"] = f"{name}:{PORT}"

    def close(self) -> None:
        self._name_server.close()
        super().close()

    def set_names(self, names: Mapping[str, str], hangs: bool = False) -> None:
        """The lookup of any other name fails at once, or with `hangs` after minutes."""
        lines = (f"{address} {name}\n" for name, address in names.items())
        (self._directory / "hosts").write_text("".join(lines))
        server = self._name_server.getsockname()[0] if hangs else "127.0.0.1"
        text = f"nameserver {server}\noptions timeout:30 attempts:5\n"
        (self._directory / "resolv").write_text(text)

    def move(self, node: Node, address: str) -> None:
        """Replaces the address at which the other nodes reach a node."""
        for change in (f"flush to {SUBNET}.0/24", f"add {address}/24"):
            command = ["ip", "address", *change.split(), "dev", "eth0"]
            subprocess.run([*node.prefix, *command], check=True)

    def wait_until_remembered(self, text: str, *nodes: Node) -> None:
        """Waits until `sluice.addresses` of these nodes has a text."""
        for file in (node.data_dir / "sluice.addresses" for node in nodes):
            wait_until(lambda at=file: at.exists() and text in at.read_text(), f"{text} in {file}")
