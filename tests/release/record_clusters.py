r"""Writes the data directories of two clusters of a release, and their expected contents.

    SLUICE=path/to/sluice PYTHONPATH=tests:tests/clients/python \
        tests/.cache/venv/bin/python tests/release/record_clusters.py tests/release/clusters-NAME

Recordings are never replaced. A cluster stores its founder's machine name, so record in a UTS
namespace with a neutral one.
"""

import sys
import tarfile
import tempfile
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

import json_file
import stored_services
from record_directories import FIRST_TIMESTAMP, begin_mqtt, finish_mqtt, without_owner

from support import Broker, run_sluice, stored, wait_until
from support.cluster import Cluster
from support.kafka import Connection, Record, batch, checked
from support.relay import Relay
from support.stored_cluster import contents, wait_for_three_replicas
from support.two_gateways import roles, wait_for_health

THROTTLE = "leader.replication.throttled.rate"
OFFSETS = {"billing": [["orders", 0, 1, "note"]]}


def send(cluster: Cluster, topic: str, values: Iterable[bytes], partition: int = 0) -> None:
    """One batch for each value."""
    for value in values:
        cluster.produce(topic, partition, batch([Record(b"key", value, FIRST_TIMESTAMP)]))


def write_clients(cluster: Cluster) -> dict[str, Any]:
    """An idempotent producer and a consumer group."""
    cluster.create_topic("orders", 2)
    with Connection(cluster.nodes[0].bootstrap) as kafka:
        producer_id, epoch = stored.new_producer(kafka)
    sent = batch([Record(b"order", b"one", FIRST_TIMESTAMP)], producer=(producer_id, epoch, 0))
    batches = [{"hex": sent.hex(), "base_offset": cluster.produce("orders", 0, sent)}]
    with Connection(cluster.coordinator("billing").bootstrap) as kafka:
        wait_until(lambda: stored.is_group_loaded(kafka, "billing"), "the coordinator")
        stored.commit(kafka, "billing", OFFSETS["billing"])
    producer = {"topic": "orders", "partition": 0, "id": producer_id, "epoch": epoch}
    return {"groups": OFFSETS, "producers": [producer | {"batches": batches, "next_sequence": 1}]}


def install_copy(cluster: Cluster) -> None:
    """The third node misses records that are then deleted, so it needs a copy of the log."""
    third = cluster.nodes[2]
    cluster.create_topic("copied", configs={"segment.bytes": 65536}, replicas=[1, 2, 3])
    third.kill()
    send(cluster, "copied", (b"%d " % number * 10_000 for number in range(12)))
    cluster.cli("topic", "trim", "copied", "--offset", 7)
    cluster.start(third)
    wait_for_three_replicas(cluster)
    if [log.suffix for log in third.data_dir.glob("logs/copied-0~*")] != [".1"]:
        raise AssertionError("the log was not installed from a copy")


def set_throttle(cluster: Cluster, bytes_per_second: int) -> None:
    configs = [{"name": THROTTLE, "config_operation": 0, "value": str(bytes_per_second)}]
    resources = [{"resource_type": 4, "resource_name": "", "configs": configs}]
    checked(cluster.ask("IncrementalAlterConfigs", 1, resources=resources).responses[0])


def move(cluster: Cluster, topic: str, replicas: list[int]) -> None:
    topics = [{"name": topic, "partitions": [{"partition_index": 0, "replicas": replicas}]}]
    response = cluster.ask("AlterPartitionReassignments", 0, topics=topics)
    checked(response.responses[0].partitions[0])


def write_moves(cluster: Cluster) -> None:
    """One move has finished, and another has copied a part of its log."""
    for topic, count in (("moved", 2), ("moving", 30)):
        cluster.create_topic(topic, replicas=[2])
        send(cluster, topic, (b"%d " % number * 30_000 for number in range(count)))
    move(cluster, "moved", [3])
    wait_until(lambda: not list(cluster.nodes[1].data_dir.glob("logs/moved-0~*")), "the move")
    set_throttle(cluster, 50_000)
    move(cluster, "moving", [3])
    wait_until(lambda: cluster.nodes[0].admin_json("/cluster/moves")["copied_bytes"], "the copy")


def write_mirror(cluster: Cluster, central: Broker) -> None:
    """Records in both directions, and a paused mirror."""
    first = cluster.nodes[0]
    wait_until(lambda: first.admin("POST", "/mirrors/archive/pause")[0] == 200, "the pause")
    central.cli("produce", "commands", stdin="open\n")
    cluster.create_topic("sensors.heat", 2)
    for partition in (0, 1):
        send(cluster, "sensors.heat", [b"first", b"second"], partition)

    def has_arrived() -> bool:
        status = stored.mirror_status(first, "headquarters")
        cursors = [lane["cursor"] for lane in status.get("lanes", [])]
        down = [lane["next_offset"] for lane in status.get("downlink", {}).get("lanes", [])]
        return (cursors, down) == ([2, 2], [1])

    wait_until(has_arrived, "the mirror")


def interrupt_mirror(cluster: Cluster, central: Broker, link: Relay) -> None:
    """Cuts the link when the central broker has a batch whose response the cluster lacks."""
    link.arm("hold")
    send(cluster, "sensors.heat", [b"held"])
    with Connection(central.bootstrap) as kafka:
        wait_until(lambda: len(kafka.read("plant-7.sensors.heat")) == 3, "the held batch")
    link.cut()
    cluster.create_topic("sensors.flow")
    for topic in ("sensors.heat", "sensors.flow"):
        send(cluster, topic, [b"unsent"])
    with Connection(central.bootstrap) as kafka:
        kafka.produce("commands", 0, batch([Record(None, b"close", FIRST_TIMESTAMP)]))


def record_three(scratch: Path) -> tuple[list[Broker], dict[str, Any]]:
    """Three nodes with two shards, killed with every service in use."""
    central = stored.central_broker(scratch)
    cluster = Cluster(scratch, settings=stored.KEEP_FOREVER | {"shards": 2})
    with closing(Relay(central.bootstrap)) as link:
        central.settings["kafka.advertise"] = link.bootstrap
        for node in cluster.nodes:
            node.tables = stored.MIRROR.format(bootstrap=link.bootstrap)
            stored_services.add_listener(node)
        with central, cluster:
            expected = write_clients(cluster)
            write_mirror(cluster, central)
            begin_mqtt(cluster.nodes[0])
            install_copy(cluster)
            stored_services.write(cluster.nodes[0])
            interrupt_mirror(cluster, central, link)
            expected["mqtt"] = finish_mqtt(cluster.nodes[1])
            wait_for_three_replicas(cluster)
            write_moves(cluster)
            expected["contents"] = contents(cluster)
            if not cluster.nodes[0].admin_json("/cluster/moves")["moving"]:
                raise AssertionError("the move has finished")
            for node in cluster.nodes:
                node.pause()
            central.stop()
    return [*cluster.nodes, central], expected


def record_standby(scratch: Path) -> tuple[list[Broker], dict[str, Any]]:
    """A primary and its standby, both killed."""
    with Cluster(scratch, 2, stored.KEEP_FOREVER) as cluster:
        first = cluster.nodes[0]
        wait_until(lambda: roles(first) == {1: "data", 2: "standby"}, "a standby")
        expected = write_clients(cluster)
        cluster.create_topic("both", configs={"min.insync.replicas": 2})
        wait_for_health(first, healthy=True)
        send(cluster, "both", [b"on both nodes"])
        expected["contents"] = contents(cluster)
        for node in cluster.nodes:
            node.pause()
    return [*cluster.nodes], expected


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    target = Path(sys.argv[1])
    target.mkdir(exist_ok=True)
    for name, record in (("three", record_three), ("standby", record_standby)):
        with tempfile.TemporaryDirectory() as scratch:
            brokers, expected = record(Path(scratch))
            with tarfile.open(target / f"{name}.tar.xz", "x:xz") as archive:
                for broker in brokers:
                    path = broker.data_dir.relative_to(scratch)
                    archive.add(broker.data_dir, path, filter=without_owner)
        origin = {"written_by": run_sluice("--version").stdout.strip()}
        json_file.write(target / f"{name}.json", origin | expected)


if __name__ == "__main__":
    main()
