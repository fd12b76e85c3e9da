"""Two data nodes and a witness, and what the admin listener says of a cluster."""

import contextlib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from .cluster import Cluster, Node
from .waiting import wait_until


def health(node: Node) -> dict[str, Any]:
    """The health as a node sees it."""
    found: dict[str, Any] = node.admin_json("/cluster")["health"]
    return found


def wait_for_health(node: Node, **expected: object) -> dict[str, Any]:
    """Waits until these fields of a node's health have these values, and returns all."""
    seen: dict[str, Any] = {}

    def matches() -> bool:
        seen.update(health(node))
        return all(seen[name] == value for name, value in expected.items())

    try:
        wait_until(matches, f"{node} to report {expected}")
    except TimeoutError as error:
        raise TimeoutError(f"{error}; it reports {seen}") from None
    return seen


def roles(node: Node) -> dict[int, str]:
    """The members by id, with their roles."""
    return {one["node_id"]: one["role"] for one in node.admin_json("/cluster")["members"]}


class Witness(Node):
    """A node that is started with --witness, on the configuration of a data node."""

    def spawn(self, *flags: str, variables: Mapping[str, str] | None = None) -> None:
        super().spawn("--witness", *flags, variables=variables)

    def wait_until_serving(self) -> int | None:
        """Waits until it is ready or has ended; it has no Kafka port."""
        wait_until(lambda: not self.is_running() or self.is_ready(), f"{self} to start")
        assert self.process is not None
        return self.process.poll()

    def record_bytes(self, topic: str) -> int:
        """The size of its segments of a topic."""
        total = 0
        for segment in self.data_dir.glob(f"logs/{topic}-*/*.log"):
            # It may be removed meanwhile.
            with contextlib.suppress(FileNotFoundError):
                total += segment.stat().st_size
        return total


class WitnessedCluster(Cluster):
    """The third node is the witness. Clients and `live` know only the other two."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.bootstrap = ",".join(node.bootstrap for node in self.nodes[:2])

    def make_node(self, directory: Path, index: int, settings: dict[str, Any], host: str) -> Node:
        if index < 2:
            return super().make_node(directory, index, settings, host)
        self.witness = Witness(directory, index, settings, host)
        del self.witness.settings["memory"]
        return self.witness

    def live(self) -> list[Node]:
        return [node for node in super().live() if node is not self.witness]

    def start(self, *nodes: Node) -> None:
        starting: Iterable[Node] = nodes or [one for one in self.nodes if not one.is_running()]
        data_nodes = [node for node in starting if node is not self.witness]
        if self.witness in starting:
            self.witness.spawn()
        if data_nodes:
            super().start(*data_nodes)
        if self.witness in starting and (code := self.witness.wait_until_serving()) is not None:
            raise AssertionError(f"the witness exited with code {code}:\n{self.witness.log()}")
