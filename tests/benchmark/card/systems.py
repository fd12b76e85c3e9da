"""The brokers of the card benchmark, started on their disks, and the load that they get."""

import contextlib
import io
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from disk import Card, Pauses, Timing, mounted_card

from support.broker_process import free_port
from support.cluster import Cluster
from support.kafka_cluster import KafkaCluster
from support.waiting import wait_until

TOPIC = "events"
PARTITIONS = 50
PAYLOAD_BYTES = 200

Figures = dict[str, float]


@dataclass
class System:
    """A running broker or cluster with the topic."""

    protocol: str
    # The address to which the producers of each partition connect.
    leaders: list[str]
    cards: list[Card]
    cluster: Cluster | None = None
    acknowledged: float = field(default=0, init=False)

    def slow_down(self, timing: Timing, pauses: Pauses | None = None) -> None:
        for card in self.cards:
            card.slow_down(timing)
            if pauses:
                card.set_pauses(pauses)

    def load(self, producers: int, seconds: float, **flags: float) -> Figures:
        """Runs the generator; `flags` are its flags. Bytes written are the mean of the cards."""
        flags = {"producers": producers, "seconds": seconds, "size": PAYLOAD_BYTES, **flags}
        command = [os.environ["GENERATOR"], f"-protocol={self.protocol}", f"-topic={TOPIC}"]
        command += [f"-leaders={','.join(self.leaders)}"]
        command += [f"-{name.replace('_', '-')}={value}" for name, value in flags.items()]
        before = sum(card.written_bytes() for card in self.cards)
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise RuntimeError(f"the load failed: {result.stderr.strip()}")
        figures: Figures = json.loads(result.stdout)
        self.acknowledged += figures["records"]
        if self.cards and figures["records"]:
            written = sum(card.written_bytes() for card in self.cards) - before
            figures["written"] = written / len(self.cards) / (figures["records"] * flags["size"])
        return figures

    def fill(self, megabytes: int, **flags: float) -> None:
        """Writes through the journal, so that its files and those of the partitions exist."""
        size = 20_000
        self.load(
            PARTITIONS, 60, size=size, requests=megabytes * 10**6 // size // PARTITIONS, **flags
        )
        # A write-back that this load began must not fall into the measurement.
        for _ in range(25):
            before = [card.written_bytes() for card in self.cards]
            time.sleep(0.2)
            if before == [card.written_bytes() for card in self.cards]:
                break

    def cpu_seconds(self) -> float:
        """User and system time of the first node."""
        assert self.cluster and self.cluster.nodes[0].process
        status = Path(f"/proc/{self.cluster.nodes[0].process.pid}/stat").read_text()
        user, system = status.rsplit(")", 1)[1].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def broker(
    settings: Mapping[str, object] | None = None,
    *,
    kind: type[Cluster] = Cluster,
    nodes: int = 1,
    on_card: bool = True,
    protocol: str = "kafka",
    partitions: int = PARTITIONS,
    configs: Mapping[str, object] | None = None,
    is_baseline: bool = False,
) -> Iterator[System]:
    """Sluice or Kafka. At the end, the log must hold as many records as were acknowledged."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = kind(directory, nodes, settings)
        cards = []
        for node in cluster.nodes if on_card else []:
            cards.append(stack.enter_context(mounted_card(directory / f"card-{node.node_id}")))
            node.data_dir = cards[-1].mount / "data"
            node.settings["data.dir"] = str(node.data_dir)
            if is_baseline:
                node.program = Path(os.environ["BASELINE"])
                node.settings.pop("storage.flash", None)
            elif kind is Cluster:
                node.settings.setdefault("storage.flash", "on")
        if nodes == 1 and kind is Cluster:
            cluster.nodes[0].seeds = []
        # A cluster prints the logs of its nodes when it ends.
        logs = io.StringIO()
        try:
            with contextlib.redirect_stdout(logs), cluster:
                cluster.create_topic(TOPIC, partitions, nodes, configs)
                leaders = [cluster.node(one.leader) for one in cluster.partitions(TOPIC)]
                ports = [n.mqtt_port if protocol == "mqtt" else n.kafka_port for n in leaders]
                system = System(protocol, [f"127.0.0.1:{port}" for port in ports], cards, cluster)
                yield system
                stored = sum(cluster.end_offset(TOPIC, index) for index in range(partitions))
                if stored != system.acknowledged:
                    raise RuntimeError(f"{system.acknowledged} acknowledged, {stored} stored")
        except Exception as error:
            error.add_note(logs.getvalue())
            raise


def kafka() -> contextlib.AbstractContextManager[System]:
    options = "-Xmx1g -Xms1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20"
    os.environ.setdefault("KAFKA_JVM_OPTIONS", options)
    return broker(kind=KafkaCluster, configs={"flush.messages": 1})


@contextlib.contextmanager
def nats() -> Iterator[System]:
    with tempfile.TemporaryDirectory() as name, mounted_card(Path(name)) as card:
        address, config, log = f"127.0.0.1:{free_port()}", Path(name, "conf"), Path(name, "log")
        store = f'store_dir: "{card.mount}", sync_interval: always'
        config.write_text(f'listen: "{address}"\njetstream {{ {store} }}\n')
        log.touch()
        with subprocess.Popen([os.environ["NATS_SERVER"], "-c", config, "-l", log]) as server:
            try:
                wait_until(
                    lambda: "Server is ready" in log.read_text() or server.poll() is not None,
                    "nats-server to start",
                )
                yield System("nats", [address] * PARTITIONS, [card])
            finally:
                server.kill()
