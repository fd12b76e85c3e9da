"""A `FullSite` whose first node runs in an emulated machine."""

import contextlib
import re
import shutil
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from artifacts import run
from machine import PATIENCE_SECONDS, Board, Machine

from support import full_site, wait_until
from support.cluster import Node
from support.full_workload import FullWorkload

MEGABYTES = 256
# The guest mounts its system disk at /usr.
GUEST_FILES = "/usr/files"
MQTT_HOME_TOPIC = "__mqtt_sessions"
CONNECTIONS = "sluice_mqtt_connections"


def why_not() -> str | None:
    """Why this machine cannot run a `SiteWithMachine`, or None if it can."""
    return full_site.why_not() or (None if Path("/dev/net/tun").exists() else "no /dev/net/tun")


class MemberMachine(Machine):
    """Has a node's configuration, and its address on the tap device of the node's namespace."""

    # The host also runs the other nodes and the clients.
    cpus = 1

    def __init__(self, node: Node, board: Board, files: Path) -> None:
        self._node, self._files = node, files
        super().__init__(node.config_file.parent, board, MEGABYTES, full_site.MEMORY_BYTES, "")

    def metrics(self) -> Any:
        return self._node.metrics()

    def _write_configuration(self, tree: Path, _settings: str) -> None:
        node = self._node
        assert node.secret_file
        shutil.copytree(self._files, tree / "files")
        shutil.copy(node.secret_file, tree / "files")
        node.settings |= {
            "data.dir": "/data/sluice",
            "storage.scrub.interval.ms": 120_000,
            "rpc.listen": node.rpc_address,
            "cluster.seeds": ",".join(node.seeds),
            "cluster.secret.file": f"{GUEST_FILES}/{node.secret_file.name}",
        }
        text = node.write_config().read_text()
        (tree / "sluice.toml").write_text(text.replace(str(self._files), GUEST_FILES))

    def _network(self) -> tuple[str, str]:
        return "tap,id=network,ifname=tap0,script=no,downscript=no", f"{self._node.host}/28"


class EmulatedNode(Node):
    """`process` is QEMU, so a kill is silent like a power cut: no connection is reset."""

    board: Board
    machine: MemberMachine

    def confine(self, _stack: contextlib.ExitStack) -> None:
        """Builds the machine, whose init makes the cgroup, and gives it the node's address."""
        for command in (
            "address flush dev eth0",
            "tuntap add tap0 mode tap",
            "link add bridge0 up type bridge",
            "link set eth0 master bridge0",
            "link set tap0 master bridge0 up",
        ):
            run(*self.prefix, "ip", *command.split())
        self.machine = MemberMachine(self, self.board, self.config_file.parents[1] / "files")

    def spawn(self, *_flags: str, variables: Mapping[str, str] | None = None) -> None:
        assert "the broker exited" not in self.log(), self.log()
        try:
            self.machine.switch_on(self.prefix)
        finally:
            self.process = self.machine.process
            # `Cluster.close` prints and checks only logs that exist.
            self.log_file.touch()

    def log(self) -> str:
        return re.sub(r"STATUS .* END\n", "", self._consoles())

    def memory(self) -> dict[str, int]:
        """The peaks in bytes and the OOM kills, over all boots."""

        def highest(name: str) -> int:
            return max(map(int, re.findall(rf" {name}=(\d+) ", self._consoles())))

        return {
            "resident": highest("rss_peak_kib") * 1024,
            "cgroup": highest("cgroup_peak"),
            "oom_kills": highest("oom_kills"),
        }

    def _consoles(self) -> str:
        paths = (self.log_file.with_name(f"console-{one + 1}") for one in range(self.machine.boots))
        return "".join(path.read_text(errors="replace") for path in paths)


class SiteWithMachine(full_site.FullSite):
    """The other two nodes, the centre and the bucket run on the host."""

    def __init__(self, directory: Path, board: Board) -> None:
        self._board = board
        super().__init__(directory, namespaces=True)

    def make_node(self, directory: Path, index: int, settings: dict[str, Any], host: str) -> Node:
        if index > 0:
            return super().make_node(directory, index, settings, host)
        node = EmulatedNode(directory, index, settings, host)
        node.board = self._board
        return node

    def load_machine(self, workload: FullWorkload, *, as_home: bool) -> None:
        """Waits until the machine leads a partition of each topic, and every client goes on.

        With `as_home` it also serves all MQTT devices, which takes minutes.
        """
        node, other = self.nodes[:2]
        home = node if as_home else other

        def is_loaded() -> bool:
            time.sleep(1)
            if [one.leader for one in self.partitions(MQTT_HOME_TOPIC, other)] != [home.node_id]:
                self.cli("cluster", "transfer", MQTT_HOME_TOPIC, "--to", home.node_id, check=False)
            self.ask("ElectLeaders", 2, other, election_type=0, topic_partitions=None)
            for topic in workload.topics.values():
                if node.node_id not in {one.leader for one in self.partitions(topic, other)}:
                    return False
            return not as_home or node.metrics().total(CONNECTIONS) >= full_site.DEVICES

        wait_until(is_loaded, f"{node} to take its load", PATIENCE_SECONDS)
        workload.wait_for_progress()
