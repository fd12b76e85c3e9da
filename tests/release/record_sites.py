r"""Writes the directories and buckets of sites that use the features of formats 3 and 4.

    SLUICE=path/to/sluice PYTHONPATH=tests:tests/clients/python \
        tests/.cache/venv/bin/python tests/release/record_sites.py tests/release/sites-NAME

Recordings are never replaced. Record in a UTS namespace with a neutral machine name.
"""

import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

from record_directories import FIRST_TIMESTAMP, without_owner

from support import Broker, forwarding, http_ingest, producers, registry, stored, tiered, wait_until
from support.cluster import Cluster
from support.consumer_group import Member, converge
from support.kafka import Connection, Record, batch
from support.mqtt_client import Client
from support.s3 import Bucket
from support.sparkplug import birth, message
from support.transactions import Transactor
from support.transforms import deploy_builtin
from support.two_gateways import WitnessedCluster, wait_for_health

SITES = ["stopped", "killed", "three", "witness"]
SINGLE_NODES = ["stopped", "killed"]
PACKED_VALUES = [b"reading %d;" % number * 7000 for number in range(10)]
TIERED_COUNT = 300


def site_of(name: str, directory: Path, bucket: Bucket, cloud_port: int) -> Cluster:
    """The nodes of a site, not started."""
    settings = stored.KEEP_FOREVER | bucket.settings
    settings |= {"storage.pack": "always", "mqtt.will.grace.ms": 1000}
    if name == "witness":
        site: Cluster = WitnessedCluster(directory, settings=settings)
    else:
        site = Cluster(directory, 1 if name in SINGLE_NODES else 3, settings)
    for node in site.nodes[: 2 if name == "witness" else None]:
        node.tables = forwarding.bridge_table(cloud_port)
        http_ingest.listen(node)
        registry.listen(node)
        if name in SINGLE_NODES:
            node.seeds = []
    return site


def registry_of(node: Broker) -> registry.Registry:
    """The schema registry of a node."""
    return registry.Registry(str(node.settings["schemas.listen"]))


def post_person(node: Broker, counter: int) -> Any:
    """Posts a record with a field to redact, and returns its offset."""
    headers = {"Idempotency-Key": f"door:{counter}"}
    http = http_ingest.Http(http_ingest.listen(node))
    return http.post("/topics/people", '{"ssn":7}', headers).json["offset"]


def write_logs(site: Cluster) -> None:
    """Packed segments, objects in the bucket, and transactions with each outcome."""
    site.create_topic("packed", configs={"segment.bytes": 300_000})
    for value in PACKED_VALUES:
        site.produce("packed", 0, batch([Record(None, value, FIRST_TIMESTAMP)]))
    for node in site.nodes[:2]:
        wait_until(lambda at=node.data_dir: any(at.glob("logs/packed-*/*.pack")), "packing")
    site.create_topic("history", configs=tiered.CONFIGS)
    tiered.fill(site.leader("history"), "history", range(TIERED_COUNT))
    tiered.wait_until_evicted(site.leader("history"), "history")
    # A site that is killed within seconds has not saved a state with the topic by itself.
    site.nodes[0].cli("tier", "flush")
    site.create_topic("orders")
    with Transactor(site.bootstrap, "till") as producer:
        for text in ("committed", "aborted"):
            producer.write("orders", [text])
            producer.end(commit=text == "committed")
        producer.wait_until_stable("orders")
        producer.write("orders", ["open"])


def write_services(site: Cluster) -> None:
    """Built-in transforms, an idempotency key, a schema and a KIP-848 group."""
    first = site.nodes[0]
    for topic in ("people", "raw"):
        site.create_topic(topic)
    deploy_builtin(first, "private", "redact", "--var FIELDS=ssn -i people --on ingest")
    post_person(first, 1)
    deploy_builtin(first, "decode", "sparkplug", "-i raw -o decoded")
    site.produce("raw", 0, batch([message("DBIRTH/n/d", birth({1: "level"}))]))
    wait_until(lambda: len(site.read("decode.births")) == 2, "the birth")
    registry_of(first).register("events-value", registry.avro("a"))
    with Connection(site.coordinator("billing").bootstrap) as kafka:
        wait_until(lambda: stored.is_group_loaded(kafka, "billing"), "the coordinator")
        stored.commit(kafka, "billing", [["packed", 0, 5, ""]])
        member = Member(kafka, "billing", topics=["packed"])
        member.id = "first"
        converge(1, member)


def record(name: str, scratch: Path) -> list[Path]:
    """Returns the directories to store."""
    with Bucket(scratch) as bucket, forwarding.LimitedBroker() as cloud:
        with site_of(name, scratch, bucket, cloud.port) as site:
            first = site.nodes[0]
            if name not in SINGLE_NODES:
                wait_for_health(first, healthy=True, failures_tolerated=1)
            producers.publish(first.mqtt_port, forwarding.numbered(0, 3))
            forwarding.wait_for_counts(first, messages=3)
            write_logs(site)
            write_services(site)
            cloud.is_up = False
            producers.publish(first.mqtt_port, forwarding.numbered(3, 5))
            pump = Client(first.mqtt_port, "pump", will=("status/pump", "gone", 1, True))
            for node in site.nodes:
                node.stop() if name == "stopped" else node.pause()
            pump.close()
        for key, content in bucket.objects.items():
            (scratch / "bucket" / key).parent.mkdir(parents=True, exist_ok=True)
            (scratch / "bucket" / key).write_bytes(content)
    return [*(node.data_dir for node in site.nodes), scratch / "bucket"]


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    target = Path(sys.argv[1])
    target.mkdir(exist_ok=True)
    for name in SITES:
        with tempfile.TemporaryDirectory() as scratch:
            directories = record(name, Path(scratch))
            with tarfile.open(target / f"{name}.tar.xz", "x:xz", preset=9) as archive:
                for path in directories:
                    archive.add(path, path.relative_to(scratch), filter=without_owner)


if __name__ == "__main__":
    main()
