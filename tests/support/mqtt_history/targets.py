"""The brokers that a workload runs against."""

from collections.abc import Sequence
from dataclasses import dataclass

from .. import cluster_mqtt
from ..broker import HOST, Broker
from ..cluster import Cluster
from ..fault_disk import FaultDisk
from ..kafka import Connection, Record, batch
from ..mosquitto import Mosquitto
from .precedence import Guarantees

FLUSH_SECONDS = 0.02
KAFKA_TOPIC = "downlink"
RULE_PREFIX = "rule"
DESIRED_TOPIC = "desired"
DESIRED_RULE = f"{DESIRED_TOPIC} -> {DESIRED_TOPIC}/{{key}} retain=true"
PARTITIONS = {"mqtt": 1, "state": 3, "commands": 1, KAFKA_TOPIC: 1, DESIRED_TOPIC: 1}
SETTINGS = {
    "mqtt.rules": "state/# -> state; cmd/# -> commands; inventory/+/# -> inventory.{1}",
    "mqtt.publish.rules": f"{KAFKA_TOPIC} -> {RULE_PREFIX}/{{key}}",
}
# With a full send window, Mosquitto lets QoS 0 overtake.
MOSQUITTO_SETTINGS = ["set_tcp_nodelay true", "max_inflight_messages 1000"]


@dataclass
class Target:
    """A running broker or cluster. Mosquitto has no `nodes` and no `disks`."""

    addresses: list[tuple[str, int]]
    guarantees: Guarantees
    nodes: Sequence[Broker] = ()
    disks: Sequence[FaultDisk] = ()
    cluster: Cluster | None = None
    # The round trips that a client makes before it reacts to a pipelined packet.
    reaction_pings: int = 0

    def produce(self, topic: str, record: Record) -> bool:
        """Sends a record to its leader once, and returns whether it was acknowledged."""
        try:
            leader = self.cluster.leader(topic) if self.cluster else self.nodes[0]
            with Connection(leader.bootstrap) as connection:
                connection.produce(topic, 0, batch([record]))
        except OSError, AssertionError:
            return False
        return True

    def has_desired_state(self) -> bool:
        return any(DESIRED_RULE in str(node.settings["mqtt.publish.rules"]) for node in self.nodes)

    def flushes(self) -> int:
        return sum(disk.figures()["flushes"] for disk in self.disks)


def mosquitto_target(mosquitto: Mosquitto) -> Target:
    """Mosquitto reads one packet of each client in a turn of its loop, and a ping takes a turn."""
    return Target([(HOST, mosquitto.port)], Guarantees(), reaction_pings=4)


def sluice_target(
    nodes: Sequence[Broker], disks: Sequence[FaultDisk], cluster: Cluster | None = None
) -> Target:
    """Creates the topics on running nodes that have `SETTINGS`, and slows their disks down."""
    first = nodes[0]
    for topic, partitions in PARTITIONS.items():
        policy = f"cleanup.policy={'compact' if topic == DESIRED_TOPIC else 'delete'}"
        first.cli("topic", "create", topic, "--partitions", partitions, "-c", policy)
        if cluster:
            cluster.wait_until_in_sync(topic)
    # These create the internal topics.
    cluster_mqtt.connect(first, "setup", clean=False).disconnect()
    cluster_mqtt.publish(first, "setup", "-", retain=True)
    for disk in disks:
        disk.tell(f"slow {round(FLUSH_SECONDS * 1e6)} 0 0")
    guarantees = Guarantees(
        live_delivery=bool(first.settings["mqtt.live.delivery"]),
        single_event_loop=len(nodes) == 1 and first.settings["shards"] == 1,
    )
    addresses = [(node.host, node.mqtt_port) for node in nodes]
    return Target(addresses, guarantees, nodes, disks, cluster)
