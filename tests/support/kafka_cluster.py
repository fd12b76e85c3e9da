"""Apache Kafka brokers behind the interface of `Cluster`: the reference for tests and figures."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from support.broker_process import answers

from .cluster import Cluster, Node
from .waiting import PATIENCE_SECONDS, wait_until

LAUNCHER = Path(__file__).resolve().parents[1] / "kafka-broker"
CLUSTER_ID = "AAAAAAAAAAAAAAAAAAAAAw"
SMALL_JVM = "-Xmx192m -XX:+UseSerialGC -XX:TieredStopAtLevel=1"


class KafkaNode(Node):
    """A broker and controller. The launcher and its JVM form one process group."""

    def __init__(self, directory: Path, index: int, properties: dict[str, Any], host: str) -> None:
        super().__init__(directory, index, {}, host)
        self.properties = properties

    def spawn(self, *flags: str, variables: Mapping[str, str] | None = None) -> None:
        factor = min(3, len(self.seeds))
        voters = (f"{index + 1}@{address}" for index, address in enumerate(self.seeds))
        properties = {
            "node.id": self.node_id,
            "controller.quorum.voters": ",".join(voters),
            "listeners": f"PLAINTEXT://{self.bootstrap},CONTROLLER://{self.rpc_address}",
            "default.replication.factor": factor,
            "offsets.topic.replication.factor": factor,
            "transaction.state.log.replication.factor": factor,
            "transaction.state.log.num.partitions": 4,
            "min.insync.replicas": factor // 2 + 1,
            **self.properties,
        }
        command = [
            *(*self.prefix, LAUNCHER, "start", "--cluster-id", CLUSTER_ID),
            *("--listen", self.host, "--port", self.kafka_port, "--advertise", self.bootstrap),
            *("--data-dir", self.data_dir, *flags),
            *(f"{key}={value}" for key, value in properties.items()),
        ]
        self.is_paused = False
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                list(map(str, command)),
                env=os.environ | self.environment | dict(variables or {}),
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def is_ready(self) -> bool:
        return answers(self.host, self.kafka_port)

    def send_signal(self, number: signal.Signals) -> int:
        assert self.process is not None
        if self.is_running():
            with contextlib.suppress(ProcessLookupError):
                self._signal(number)
            self.process.wait(PATIENCE_SECONDS)
            wait_until(lambda: not self.is_ready(), "the JVM to end")
        return self.process.returncode

    def _signal(self, number: signal.Signals) -> None:
        assert self.process is not None
        os.killpg(self.process.pid, number)


class KafkaCluster(Cluster):
    """`settings` are server properties. Topics get three replicas and min.insync.replicas=2."""

    def make_node(self, directory: Path, index: int, settings: dict[str, Any], host: str) -> Node:
        return KafkaNode(directory, index, settings, host)


class KafkaWithController(KafkaCluster):
    """Three brokers, which are the `nodes`, and a separate controller. Needs `network.why_not`.

    Unlike a node with both roles, a broker that is cut off from this controller keeps running and
    keeps its last metadata.
    """

    def __init__(self, directory: Path, settings: Mapping[str, object]) -> None:
        small_buffers = {"log.cleaner.dedupe.buffer.size": 4 << 20}
        super().__init__(directory, 4, {**small_buffers, **settings}, namespaces=True)
        self.controller = self.nodes.pop()
        self.bootstrap = ",".join(node.bootstrap for node in self.nodes)
        voter = f"{self.controller.node_id}@{self.controller.bootstrap}"
        for node in (*self.nodes, self.controller):
            assert isinstance(node, KafkaNode)
            role = "controller" if node is self.controller else "broker"
            name = "CONTROLLER" if node is self.controller else "PLAINTEXT"
            node.environment["KAFKA_JVM_OPTIONS"] = SMALL_JVM
            node.properties |= {
                "process.roles": role,
                "controller.quorum.voters": voter,
                "listeners": f"{name}://{node.bootstrap}",
                "advertised.listeners": f"{name}://{node.bootstrap}",
            }

    def start(self, *nodes: Node) -> None:
        if not self.controller.is_running():
            self.controller.spawn()
            wait_until(self.controller.is_ready, "the controller to start")
        super().start(*nodes)

    def close(self) -> None:
        self.controller.kill()
        super().close()

    def others(self, *nodes: Node) -> list[Node]:
        """With the controller, so that `isolate` cuts a broker off from it too."""
        return [*super().others(*nodes), self.controller]
