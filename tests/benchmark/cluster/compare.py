#!/usr/bin/env python3
"""Three Sluice nodes beside three Apache Kafka brokers. Called by ./tests/bench cluster.

Topics have three replicas and min.insync.replicas=2. Each measurement starts a new cluster, and
the systems take turns within a round. Prints one Markdown table for each cell. The idle cell
counts bytes in network namespaces and needs root.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

TESTS = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(TESTS), str(TESTS / "clients/python")]

from confluent_kafka import Producer  # noqa: E402

from support import mqtt_client, wait_until  # noqa: E402
from support.cluster import Cluster, Node  # noqa: E402
from support.history_workload import CLIENT_SETTINGS  # noqa: E402
from support.kafka_cluster import KafkaCluster  # noqa: E402
from support.mirror_tables import completed  # noqa: E402

TOPIC = "events"
SYSTEMS = ["sluice", "sluice-single", "kafka", "kafka-flush"]
KAFKA_JVM_OPTIONS = "-Xmx1g -Xms1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20"
MQTT_SETTINGS = {"mqtt.rules": f"# -> {TOPIC}"}
MQTT_PUBLISHES = 1000
IDLE_PARTITIONS, IDLE_SECONDS = 1000, 20
SILENCES = 6

Figures = dict[str, float]


@contextlib.contextmanager
def running(
    system: str, partitions: int, options: Any, tables: str = "", **keywords: Any
) -> Iterator[Cluster]:
    """A cluster with the topic. The logs of its nodes go to standard error."""
    with tempfile.TemporaryDirectory(dir=options.work) as name:
        kind = KafkaCluster if system.startswith("kafka") else Cluster
        count = 1 if system == "sluice-single" else 3
        cluster = kind(Path(name), count, **keywords)
        if count == 1:
            cluster.nodes[0].seeds = []
        for node in cluster.nodes:
            node.tables = tables
        configs = {"min.insync.replicas": min(2, count)}
        if system == "kafka-flush":
            configs["flush.messages"] = 1
        with contextlib.redirect_stdout(sys.stderr), cluster:
            cluster.create_topic(TOPIC, partitions, count, configs)
            yield cluster


def generate(cluster: Cluster, options: Any, seconds: int, *flags: str) -> Figures:
    command = [options.generator, "--seconds", str(seconds), "load", "--topic", TOPIC]
    output = subprocess.check_output([*command, "--bootstrap", cluster.bootstrap, *flags])
    figures: Figures = json.loads(output)
    return figures


def throughput(system: str, options: Any) -> Figures:
    with running(system, 8, options) as cluster:
        warm_up = 5 if system.startswith("kafka") else 1
        generate(cluster, options, warm_up, "--partitions", "8")
        return generate(cluster, options, options.seconds, "--partitions", "8")


def latency(system: str, options: Any) -> Figures:
    with running(system, 1, options) as cluster:
        generate(cluster, options, 2, "--rate", "1000")
        return generate(cluster, options, 3 * options.seconds, "--rate", "1000")


def seconds_to_next_acknowledgement(cluster: Cluster, fault: Callable[[Node], None]) -> float:
    """From the fault of the leader to the acknowledgement of a record that was sent after it."""
    # A client leaves a silent leader only when a timeout or a metadata refresh makes it.
    settings = {"bootstrap.servers": cluster.bootstrap, "topic.metadata.refresh.interval.ms": 250}
    timeouts = {"socket.timeout.ms": 1000, "request.timeout.ms": 500}
    producer = Producer(CLIENT_SETTINGS | settings | timeouts | {"enable.idempotence": True})
    errors: list[Any] = []

    def produce_one() -> None:
        producer.produce(TOPIC, bytes(1024), on_delivery=lambda error, _: errors.append(error))
        if producer.flush(120) or any(errors):
            raise RuntimeError(f"a record was not acknowledged: {errors[-1:]}")

    for _ in range(100):
        produce_one()
    leader = cluster.leader(TOPIC)
    started = time.monotonic()
    fault(leader)
    produce_one()
    seconds = time.monotonic() - started
    cluster.heal()
    cluster.wait_until_in_sync(TOPIC)
    return seconds


def failover(system: str, options: Any) -> Figures:
    with running(system, 1, options) as cluster:
        return {
            "after SIGKILL, s": seconds_to_next_acknowledgement(cluster, Node.kill),
            "after SIGSTOP, s": seconds_to_next_acknowledgement(cluster, Node.pause),
        }


def publish(client: mqtt_client.Client) -> float:
    """Seconds from a QoS 1 publish to its PUBACK."""
    started = time.monotonic()
    client.publish("sensors/1", bytes(100), qos=1, packet_id=1)
    client.expect(mqtt_client.PUBACK, 1)
    return time.monotonic() - started


def connect_and_publish(node: Node) -> mqtt_client.Client:
    """A client with a persistent session, which tries again until it has a PUBACK."""
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with contextlib.suppress(mqtt_client.Closed, OSError):
            client = mqtt_client.Client(node.mqtt_port, "sensor", node.host, clean=False)
            publish(client)
            return client
        time.sleep(0.01)
    raise TimeoutError(f"{node} acknowledges no publish")


def mqtt_latency(system: str, options: Any) -> Figures:
    """The median time of one publish after the other, through the fastest and the slowest node."""
    with running(system, 1, options, settings=MQTT_SETTINGS) as cluster:
        medians = []
        for node in cluster.nodes:
            client = connect_and_publish(node)
            medians.append(statistics.median(publish(client) for _ in range(MQTT_PUBLISHES)) * 1000)
            client.disconnect()
    return {"fastest node, ms": min(medians), "slowest node, ms": max(medians)}


def job_failover(system: str, options: Any) -> Figures:
    """From SIGKILL to the PUBACK of a new message, and to its arrival at the centre.

    Each node is killed in turn, and the slowest failover counts.
    """
    with running("sluice-single", 1, options) as centre:
        tables = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\ntopics = ["{TOPIC}"]\n'
        )
        with running(system, 1, options, tables, settings=MQTT_SETTINGS) as site:

            def wait_until_mirrored() -> None:
                end = site.end_offset(TOPIC)
                wait_until(lambda: centre.end_offset(TOPIC) >= end, "the mirror")

            published, mirrored = [], []
            for node in site.nodes:
                survivor = site.others(node)[0]
                connect_and_publish(survivor)
                wait_until_mirrored()
                started = time.monotonic()
                node.kill()
                connect_and_publish(survivor)
                published.append(time.monotonic() - started)
                wait_until_mirrored()
                mirrored.append(time.monotonic() - started)
                site.heal()
                for topic in (TOPIC, "__mqtt_sessions", "__mqtt_retained", "__sluice_mirror"):
                    site.wait_until_in_sync(topic)
    return {"MQTT publish, s": max(published), "mirror, s": max(mirrored)}


def silent_leader(system: str, options: Any) -> Figures:
    """From SIGSTOP of a node until Metadata names another leader for each of its partitions.

    The node that leads the most is stopped, `SILENCES` times.
    """
    times = []
    with running(system, IDLE_PARTITIONS, options) as cluster:

        def leaders(via: Node) -> list[int]:
            return [partition.leader for partition in cluster.partitions(TOPIC, via)]

        for _ in range(SILENCES):
            # Until the groups are idle again.
            time.sleep(2.5)
            silent = cluster.node(statistics.mode(leaders(cluster.nodes[0])))
            started = time.monotonic()
            silent.pause()
            while {silent.node_id, -1} & {*leaders(cluster.others(silent)[0])}:
                if time.monotonic() > started + 30:
                    raise TimeoutError(f"partitions of {silent} have no new leader")
                time.sleep(0.05)
            times.append(time.monotonic() - started)
            cluster.heal()
    return {"median, s": statistics.median(times), "slowest, s": max(times)}


def idle(system: str, options: Any) -> Figures:
    """The busiest node counts."""
    with running(system, IDLE_PARTITIONS, options, namespaces=True) as cluster:
        network = cluster.network
        assert network is not None
        time.sleep(10)
        before = [(node.cpu_seconds(), network.sent_bytes(node.index)) for node in cluster.nodes]
        time.sleep(IDLE_SECONDS)
        after = [(node.cpu_seconds(), network.sent_bytes(node.index)) for node in cluster.nodes]
    pairs = list(zip(before, after, strict=True))
    return {
        "% of a core": max(new[0] - old[0] for old, new in pairs) / IDLE_SECONDS * 100,
        "kB/s sent": max(new[1] - old[1] for old, new in pairs) / IDLE_SECONDS / 1000,
    }


CELLS: dict[str, tuple[Callable[[str, Any], Figures], list[str]]] = {
    "failover": (failover, ["sluice", "kafka"]),
    "silent-leader": (silent_leader, ["sluice"]),
    "throughput": (throughput, SYSTEMS),
    "latency": (latency, SYSTEMS),
    "mqtt-latency": (mqtt_latency, ["sluice", "sluice-single"]),
    "job-failover": (job_failover, ["sluice"]),
    "idle": (idle, ["sluice", "kafka"]),
}


def print_table(cell: str, results: dict[str, list[Figures]]) -> None:
    """Each figure as its median and range."""
    names = list(next(iter(results.values()))[0])
    print(f"\n| {cell} | {' | '.join(names)} |\n|{'---|' * (len(names) + 1)}")
    for system, rounds in results.items():
        columns = [[figures[name] for figures in rounds] for name in names]
        texts = [f"{statistics.median(one):.3g} ({min(one):.3g}-{max(one):.3g})" for one in columns]
        print(f"| `{system}` | {' | '.join(texts)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--generator", required=True, help="the benchmark binary")
    parser.add_argument("--work", help="a directory on the disk to measure")
    parser.add_argument("--cells", default=",".join(CELLS))
    parser.add_argument("--systems", default=",".join(SYSTEMS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=3)
    options = parser.parse_args()
    cells, chosen = options.cells.split(","), options.systems.split(",")
    if unknown := {*cells} - {*CELLS} | {*chosen} - {*SYSTEMS}:
        parser.error(f"unknown cells or systems: {sorted(unknown)}")
    os.environ.setdefault("KAFKA_JVM_OPTIONS", KAFKA_JVM_OPTIONS)
    for cell in cells:
        measure, systems = CELLS[cell]
        results: dict[str, list[Figures]] = {name: [] for name in systems if name in chosen}
        for _ in range(options.rounds):
            for system, rounds in results.items():
                rounds.append(measure(system, options))
                print(f"{cell} {system}: {rounds[-1]}", file=sys.stderr)
        if results:
            print_table(cell, results)


if __name__ == "__main__":
    main()
