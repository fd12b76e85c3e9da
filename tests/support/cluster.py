"""A cluster of broker processes, on loopback or in network namespaces, and faults to inject."""

import contextlib
import os
import secrets
import shutil
import signal
import struct
import subprocess
import zlib
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple, Self

from support.broker_process import free_port
from support.loop_disk import LoopDisk

from .broker import HOST, Broker
from .command import binary, run_sluice
from .kafka import LATEST, Connection, OwnerConnection, Record
from .network import CLIENTS, Network
from .waiting import PATIENCE_SECONDS, wait_until

# A node that does not respond within this time is skipped, and another one is asked.
REQUEST_SECONDS = 5
DISK_MEGABYTES = 1024
NOT_LEADER_OR_FOLLOWER = 6
# The base offset and the length of a record batch.
BATCH_PREFIX = struct.Struct(">qi")


class PartitionState(NamedTuple):
    """A partition in a Metadata response. Nodes are given by id; `leader` is -1 without one."""

    leader: int
    epoch: int
    replicas: list[int]
    in_sync: list[int]
    offline: list[int]


class Node(Broker):
    """One member. `index` is its place in the cluster's list; `node_id` changes with a wipe."""

    def __init__(
        self, directory: Path, index: int, settings: Mapping[str, object], host: str
    ) -> None:
        super().__init__(directory, {"mqtt.anonymous": True, **settings}, host=host)
        self.index = index
        # None leaves the choice to the cluster.
        self.node_id: int | None = index + 1
        self.rpc_address = f"{host}:{free_port()}"
        # Empty for a single node.
        self.seeds: list[str] = []
        self.secret_file: Path | None = None
        self.is_paused = False

    def __repr__(self) -> str:
        return f"node {self.node_id}"

    def spawn(self, *flags: str, variables: Mapping[str, str] | None = None) -> None:
        own = [] if self.node_id is None else ["--node-id", str(self.node_id)]
        if self.seeds:
            own += ["--rpc-listen", self.rpc_address, "--seeds", ",".join(self.seeds)]
        if self.seeds and self.secret_file:
            own += ["--cluster-secret-file", str(self.secret_file)]
        self.is_paused = False
        super().spawn(*own, *flags, variables=variables)

    def is_ready(self) -> bool:
        """Whether /readyz responds with 200."""
        try:
            return self.admin("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def pause(self) -> None:
        """SIGSTOP: the node falls silent and its connections stay open."""
        self._signal(signal.SIGSTOP)
        assert self.process is not None
        # Its threads run on until one of them has taken the signal.
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        self.is_paused = True

    def resume(self) -> None:
        """SIGCONT."""
        self._signal(signal.SIGCONT)
        self.is_paused = False

    def peak_resident_bytes(self) -> int:
        """The highest resident set size of the running process."""
        assert self.process is not None
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) * 1024

    def cpu_seconds(self) -> float:
        """User and system time of the process and, for Kafka, of the JVM that it has started."""
        assert self.process is not None
        own = Path(f"/proc/{self.process.pid}")
        children = (own / f"task/{self.process.pid}/children").read_text().split()
        processes = [own, *(Path("/proc", child) for child in children)]
        fields = [(one / "stat").read_text().rsplit(")", 1)[1].split() for one in processes]
        return sum(int(one[11]) + int(one[12]) for one in fields) / os.sysconf("SC_CLK_TCK")

    def stored_batches(self, topic: str, partition: int) -> list[tuple[int, int]]:
        """The base offset and a checksum of each batch in the segments of a stopped node."""
        batches = []
        files = sorted(self.data_dir.glob(f"logs/{topic}-{partition}~*/*"))
        for segment in {one.stem: one for one in files if one.suffix in (".log", ".pack")}.values():
            stored, position = segment.read_bytes(), 0
            if segment.suffix == ".pack":
                stored = subprocess.check_output([binary(), "segment", "unpack", segment, "--to=-"])
            while position + BATCH_PREFIX.size <= len(stored):
                offset, length = BATCH_PREFIX.unpack_from(stored, position)
                if length == 0:
                    break
                end = position + BATCH_PREFIX.size + length
                batches.append((offset, zlib.crc32(stored[position:end])))
                position = end
        return batches

    def _signal(self, number: signal.Signals) -> None:
        assert self.process is not None
        os.kill(self.process.pid, number)


class Cluster:
    """`count` nodes with the ids 1, 2, ... under `directory`. `with` starts and ends them.

    `settings` are configuration keys for every node. With `namespaces`, each node has a network
    namespace (see `network.why_not`); with `disks`, a file system whose power can be cut (see
    `loop_disk.why_not`). The attributes of a node may be changed before a start.
    """

    def __init__(
        self,
        directory: Path,
        count: int = 3,
        settings: Mapping[str, object] | None = None,
        *,
        namespaces: bool = False,
        disks: bool = False,
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.nodes: list[Node] = []
        self.disks: list[LoopDisk] = []
        self.network = Network(count) if namespaces else None
        self.secret_file = directory / "cluster.secret"
        self.secret_file.touch(0o600)
        self.secret_file.write_text(secrets.token_hex(32) + "\n")
        try:
            for index in range(count):
                self._add(directory / f"node-{index + 1}", index, dict(settings or {}), disks)
        except BaseException:
            self.close()
            raise
        for node in self.nodes:
            node.seeds = [one.rpc_address for one in self.nodes]
            node.secret_file = self.secret_file
        self.bootstrap = ",".join(node.bootstrap for node in self.nodes)

    def _add(self, directory: Path, index: int, settings: dict[str, object], disk: bool) -> None:
        host = self.network.address(index) if self.network else HOST
        node = self.make_node(directory, index, settings, host)
        self.nodes.append(node)
        if self.network:
            node.prefix = self.network.prefix(index)
        if disk:
            self.disks.append(LoopDisk(directory, DISK_MEGABYTES))
            node.data_dir = self.disks[-1].mount / "data"
            node.settings["data.dir"] = str(node.data_dir)

    def make_node(self, directory: Path, index: int, settings: dict[str, Any], host: str) -> Node:
        """Overridden for other brokers."""
        if self.network:
            # The tests' commands come from another namespace.
            settings = {"admin.remote.changes": True} | settings
        return Node(directory, index, settings, host)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kills the nodes, prints the ends of their logs and fails if one has panicked."""
        for node in self.nodes:
            node.kill()
        for disk in self.disks:
            disk.remove()
        if self.network:
            self.network.close()
        logs = {node: node.log() for node in self.nodes if node.log_file.exists()}
        for node, log in logs.items():
            print(f"--- {node} ---\n{log[-6000:]}")
        panicked = [node for node, log in logs.items() if "panicked at" in log]
        if panicked:
            raise AssertionError(f"panicked: {panicked}")

    def start(self, *nodes: Node) -> None:
        """Starts these nodes together, or all that are down, and waits until they are ready."""
        nodes = nodes or tuple(node for node in self.nodes if not node.is_running())
        for node in nodes:
            node.spawn()
        for node in nodes:
            if (code := node.wait_until_serving()) is not None:
                raise AssertionError(f"{node} exited with code {code}:\n{node.log()}")
        for node in nodes:
            wait_until(node.is_ready, f"{node} to be ready")
        started = {node.node_id for node in nodes} - {None}
        for node in nodes:
            wait_until(lambda via=node: started <= self.brokers(via), f"{node} to list {started}")

    def wipe(self, node: Node) -> None:
        """Kills a node and deletes its data. Its next start is that of a new node with a new id."""
        node.kill()
        shutil.rmtree(node.data_dir)
        node.node_id = max(one.node_id or 0 for one in self.nodes) + 1

    def cut_power(self, *nodes: Node) -> None:
        """Ends these nodes, or all, at once and loses what they have not flushed. Needs `disks`."""
        nodes = nodes or tuple(self.nodes)
        for node in nodes:
            if node.is_running():
                node.pause()
        for node in nodes:
            self.disks[node.index].cut_power()
        for node in nodes:
            node.kill()
            self.disks[node.index].detach()
            self.disks[node.index].attach()

    def drop(self, senders: Iterable[Node], receivers: Iterable[Node]) -> None:
        """Drops packets in one direction. Needs `namespaces`."""
        assert self.network, "the cluster has no namespaces"
        targets = [node.index for node in receivers]
        self.network.drop((node.index, target) for node in senders for target in targets)

    def isolate(self, *nodes: Node, from_clients: bool = False) -> None:
        """Cuts these nodes off from the others in both directions. Needs `namespaces`."""
        self.drop(nodes, self.others(*nodes))
        self.drop(self.others(*nodes), nodes)
        if from_clients and self.network:
            for node in nodes:
                self.network.drop([(CLIENTS, node.index), (node.index, CLIENTS)])

    def heal(self) -> None:
        """Restores the network, resumes paused nodes and starts those that are down."""
        if self.network:
            self.network.heal()
        for node in self.nodes:
            if node.is_running() and node.is_paused:
                node.resume()
        self.start()

    def node(self, node_id: int) -> Node:
        """The node with this id."""
        return next(node for node in self.nodes if node.node_id == node_id)

    def others(self, *nodes: Node) -> list[Node]:
        """All nodes except these."""
        return [node for node in self.nodes if node not in nodes]

    def live(self) -> list[Node]:
        """The nodes that run and are not paused."""
        return [node for node in self.nodes if node.is_running() and not node.is_paused]

    def cli(
        self, *arguments: object, stdin: str = "", check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs a client command with all nodes as brokers and a live node's admin address."""
        variables = {"SLUICE_BROKERS": self.bootstrap, "SLUICE_ADMIN": self.live()[0].admin_address}
        return run_sluice(*arguments, stdin=stdin, variables=variables, check=check)

    def ask(self, api: str, version: int, via: Node | None = None, **fields: Any) -> Any:
        """Sends one request to `via`, or to the first live node that responds."""
        kind = OwnerConnection if "Alter" in api or api == "ElectLeaders" else Connection
        for node in [via] if via else self.live():
            with (
                contextlib.suppress(OSError, AssertionError),
                kind(node.bootstrap, REQUEST_SECONDS) as connection,
            ):
                return connection.ask(api, version, **fields)
        return None

    def metadata(self, topics: Iterable[str] | None = (), via: Node | None = None) -> Any:
        """A Metadata response that creates no topic. None asks for all topics."""
        wanted = None if topics is None else [{"name": name} for name in topics]
        fields = {"topics": wanted, "allow_auto_topic_creation": False}
        return wait_until(lambda: self.ask("Metadata", 9, via, **fields), "a Metadata response")

    def brokers(self, via: Node | None = None) -> set[int]:
        """The ids of the brokers that a node lists."""
        return {broker.node_id for broker in self.metadata(via=via).brokers}

    def partitions(self, topic: str, via: Node | None = None) -> list[PartitionState]:
        """The partitions of a topic in order; none if the node does not know the topic."""
        found = self.metadata([topic], via).topics[0].partitions
        return [
            PartitionState(
                one.leader_id,
                one.leader_epoch,
                list(one.replica_nodes),
                sorted(one.isr_nodes),
                sorted(one.offline_replicas),
            )
            for one in sorted(found, key=lambda one: one.partition_index)
        ]

    def create_topic(
        self,
        name: str,
        partitions: int = 1,
        factor: int = -1,
        configs: Mapping[str, object] | None = None,
        replicas: list[int] | None = None,
    ) -> None:
        """Creates a topic and waits until its live replicas are in sync.

        A factor of -1 is the default. `replicas` are node ids for every partition instead.
        """
        placed = [{"partition_index": index, "broker_ids": replicas} for index in range(partitions)]
        topic = {
            "name": name,
            "num_partitions": -1 if replicas else partitions,
            "replication_factor": factor,
            "assignments": placed if replicas else [],
            "configs": [{"name": key, "value": str(text)} for key, text in (configs or {}).items()],
        }
        with Connection(self.live()[0].bootstrap) as connection:
            timeout_ms = PATIENCE_SECONDS * 1000
            result = connection.ask("CreateTopics", 5, topics=[topic], timeout_ms=timeout_ms)
        if result.topics[0].error_code != 0:
            raise AssertionError(f"cannot create {name}: {result.topics[0]}")
        self.wait_until_in_sync(name)

    def wait_until_in_sync(self, topic: str) -> None:
        """Waits until every live node reports live leaders and the live replicas as in sync."""
        live = {node.node_id for node in self.live()}

        def is_settled(one: PartitionState) -> bool:
            return one.leader in live and set(one.in_sync) == live & set(one.replicas)

        for node in self.live():
            self.wait_for_partitions(topic, is_settled, f"{topic} to be in sync", node)

    def wait_for_partitions(
        self,
        topic: str,
        holds: Callable[[PartitionState], bool],
        what: str,
        via: Node | None = None,
    ) -> list[PartitionState]:
        """Waits until a condition holds for all partitions of a topic, and returns them."""
        seen: list[PartitionState] = []

        def all_hold() -> bool:
            seen[:] = self.partitions(topic, via)
            return bool(seen) and all(map(holds, seen))

        try:
            wait_until(all_hold, what)
        except TimeoutError as error:
            raise TimeoutError(f"{error}; {via or 'the cluster'} reports {seen}") from None
        return seen

    def leader(self, topic: str, partition: int = 0, among: Iterable[Node] = ()) -> Node:
        """Waits until a live node, or one of `among`, serves a partition as its leader."""
        return self._ask_leader(topic, partition, list(among))[0]

    def end_offset(self, topic: str, partition: int = 0) -> int:
        """The high watermark of a partition, from its leader."""
        return self._ask_leader(topic, partition, [])[1]

    def _ask_leader(self, topic: str, partition: int, among: list[Node]) -> tuple[Node, int]:
        wanted = {"partition_index": partition, "timestamp": LATEST}
        fields = {"replica_id": -1, "topics": [{"name": topic, "partitions": [wanted]}]}

        def find() -> tuple[Node, int] | None:
            for node in among or self.live():
                response = self.ask("ListOffsets", 2, node, **fields)
                if response is not None and response.topics[0].partitions[0].error_code == 0:
                    return node, response.topics[0].partitions[0].offset
            return None

        found = wait_until(find, f"a leader of {topic}-{partition}")
        assert found is not None
        return found

    def coordinator(self, group: str, via: Node | None = None) -> Node:
        """Waits until FindCoordinator names a live node for a group."""

        def find() -> Node | None:
            response = self.ask("FindCoordinator", 2, via, key=group, key_type=0)
            node_id = response.node_id if response is not None and not response.error_code else -1
            return next((node for node in self.live() if node.node_id == node_id), None)

        found = wait_until(find, f"a coordinator of {group}")
        assert found is not None
        return found

    def produce(self, topic: str, partition: int, records: bytes) -> int:
        """Sends a batch to the leader once, with acks=all, and returns its base offset."""
        with Connection(self.leader(topic, partition).bootstrap) as connection:
            return connection.produce(topic, partition, records)

    def read(self, topic: str, partition: int = 0) -> list[Record]:
        """All records of a partition, from its leader, or from the next one after a handover."""

        def read_at_leader() -> list[list[Record]]:
            with OwnerConnection(self.leader(topic, partition).bootstrap) as connection:
                try:
                    return [connection.read(topic, partition)]
                except AssertionError as error:
                    if not str(error).startswith(f"error code {NOT_LEADER_OR_FOLLOWER}:"):
                        raise
                    return []

        return wait_until(read_at_leader, f"a lasting leader of {topic}-{partition}")[0]

    def assert_replicas_identical(self, topic: str) -> None:
        """Stops all nodes and compares the stored bytes of an idle topic that is not compacted."""
        self.wait_until_in_sync(topic)
        partitions = self.partitions(topic)
        for node in self.live():
            node.stop()
        for index, state in enumerate(partitions):
            logs = {one: self.node(one).stored_batches(topic, index) for one in state.replicas}
            if not logs[state.leader] or len({tuple(log) for log in logs.values()}) != 1:
                ends = {node_id: log[-1:] for node_id, log in logs.items()}
                raise AssertionError(f"the replicas of {topic}-{index} differ; they end in {ends}")
