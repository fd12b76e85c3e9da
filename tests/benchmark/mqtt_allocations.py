"""The gate on allocations for each MQTT publish. SLUICE names a build that counts them.

The counts are those of the whole process, so they include each batch and each commit.
"""

import contextlib
import struct
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from support import Broker
from support.cluster import Cluster
from support.mqtt5_client import Client5, properties
from support.mqtt_client import PUBACK, PUBCOMP, PUBREC, Client, packet, string
from support.secure import SecureMqtt, Site

# By default, batches are joined whenever the disk seems slow, and each joined batch allocates.
UNJOINED = {"storage.commit.interval.ms": 0}
JOINED = {"storage.commit.interval.ms": 1}
SETTINGS = {"mqtt.rules": "plant/+/+/# -> plant.{2} key={1}/{3} header.by={user}"}
PROPERTIES = properties(
    content_type="text/plain",
    correlation_data="7",
    message_expiry=60,
    user_property=[("unit", "K")] * 20,
)
# Periodic work allocates too, so the lowest of several short samples counts.
SAMPLES = 5
ROUNDS = 10
LONE_ROUNDS = 100


class Load(NamedTuple):
    """What one client sends, and the allocations that a message may take."""

    name: str
    limit: float
    # `{}` is the packet identifier.
    topic: str = "meter/{}"
    qos: int = 1
    window: int = 60
    payload_bytes: int = 100
    # With properties the client speaks MQTT 5.
    properties: bytes = b""
    is_secure: bool = False
    is_retained: bool = False
    is_persistent: bool = False


EVERYTHING = Load(
    "QoS 2, persistent, retained", 0.5, "plant/ada/line/{}", 2, is_retained=True, is_persistent=True
)
ONE_SHARD = [
    Load("QoS 0", 0.2, qos=0),
    Load("QoS 1", 0.2),
    Load("QoS 2", 0.2, qos=2),
    Load("a rule", 0.2, "plant/ada/line/{}"),
    Load("Sparkplug", 0.2, "spBv1.0/hall/DDATA/edge/{}"),
    Load("properties", 0.5, properties=PROPERTIES),
    Load("an alias", 0.2, "meter", properties=properties(topic_alias=1)),
    Load("TLS and an ACL", 0.5, "plant/ada/line/{}", properties=properties(), is_secure=True),
    Load("one in flight", 0.9, window=1),
    Load("one in flight, 1 KB", 0.9, window=1, payload_bytes=1000),
    Load("retained", 0.2, is_retained=True),
    Load("retained, 1 KB", 0.9, payload_bytes=1000, is_retained=True),
    Load("retained, properties", 0.5, properties=PROPERTIES, is_retained=True),
    Load("retained, one in flight", 0.9, window=1, is_retained=True),
    Load("QoS 2, persistent", 0.5, qos=2, is_persistent=True),
    Load("QoS 2, persistent, one in flight", 0.9, qos=2, window=1, is_persistent=True),
    EVERYTHING,
]


def exchange(client: Client, load: Load) -> None:
    """Sends a window of messages in one write, and completes them."""
    levels = dict.fromkeys(range(1, load.window), load.qos) | {load.window: max(load.qos, 1)}
    packets = []
    for number, qos in levels.items():
        head = string(load.topic.format(number)) + (struct.pack(">H", number) if qos else b"")
        body = head + load.properties + b"x" * load.payload_bytes
        packets.append(packet(0x30 | qos << 1 | load.is_retained, body))
    client.send(b"".join(packets))
    for number, qos in levels.items():
        if qos:
            client.expect(PUBACK if qos == 1 else PUBREC, number)
    if load.qos == 2:
        client.send(b"".join(packet(0x62, struct.pack(">H", number)) for number in levels))
        for number in levels:
            client.expect(PUBCOMP, number)


def holds(broker: Broker, load: Load) -> bool:
    """Measures a load after a warm-up, and prints its line."""

    def counted() -> float:
        return float(broker.metrics().total("sluice_allocations_total"))

    client: Client
    if load.is_secure:
        client = SecureMqtt(broker, "ada", "sensor")
    else:
        kind = Client5 if load.properties else Client
        client = kind(broker.mqtt_port, "sensor", clean=not load.is_persistent)
    for _ in range(20):
        exchange(client, load)
    rounds = LONE_ROUNDS if load.window == 1 else ROUNDS

    def sample(count: int) -> float:
        before = counted()
        for _ in range(count):
            exchange(client, load)
        return counted() - before

    scrape = min(sample(0) for _ in range(SAMPLES))
    each = (min(sample(rounds) for _ in range(SAMPLES)) - scrape) / (rounds * load.window)
    client.disconnect()
    verdict = "ok" if each <= load.limit else "FAILED"
    print(f"{verdict} MQTT, {load.name}: allocations/message {each:.2f} ≤ {load.limit}", flush=True)
    return each <= load.limit


def main() -> int:
    """Runs all loads; the exit code is 1 if one exceeds its limit."""
    with tempfile.TemporaryDirectory() as name:
        site = Site(Path(name) / "one", SETTINGS | UNJOINED)
        with site:
            site.add_user("ada")
            site.allow("ada", "write", "--mqtt", "plant/%u/#")
            results = [holds(site, load) for load in ONE_SHARD]
        with Broker(Path(name) / "two", {"shards": 2, "num.partitions": 2} | UNJOINED) as broker:
            results.append(holds(broker, Load("two shards", 0.5)))
            # A window takes several reads, and each of them up to four calls to the other shard.
            results.append(holds(broker, EVERYTHING._replace(name="two shards, all", limit=2)))
        with Broker(Path(name) / "joined", JOINED) as broker:
            results.append(holds(broker, Load("joined", 0.5)))
        with Broker(Path(name) / "flash", {"storage.flash": "on"}) as broker:
            results.append(holds(broker, Load("retained, on flash", 0.5, is_retained=True)))
        with contextlib.ExitStack() as stack:
            cluster = Cluster(Path(name) / "three")
            # Not `close`, which prints the logs.
            for node in cluster.nodes:
                stack.callback(node.kill)
            cluster.start()
            Client(cluster.nodes[0].mqtt_port).disconnect()
            results.append(holds(cluster.leader("__mqtt_sessions"), Load("a cluster's home", 2)))
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
