"""Clusters with corrupt replicas, and checks that they were repaired."""

import contextlib
import os
import shutil
import time

from support import wait_until
from support.cluster import BATCH_PREFIX
from support.kafka import Connection, Record, batch
from support.readings import readings

TOPIC = "events"
CONTROLLER = "__cluster_metadata"
# Batches of this size bypass the journal, so they are in a segment when they are acknowledged.
VALUE_BYTES = 70_000
SEGMENTS = {"segment.bytes": 300_000}
RECORDS = 12
SCRUB = {"storage.scrub.interval.ms": 1000}
NO_SCRUB = {"storage.scrub.interval.ms": "off"}
# Positions in a batch. The CRC covers only the last.
FIELDS = {"base offset": 7, "length": 10, "leader epoch": 15, "magic": 16, "value": 500}


def produce(cluster, numbers, topic=TOPIC):
    with Connection(cluster.leader(topic).bootstrap) as connection:
        for number in numbers:
            value = b"%d " % number + b"x" * VALUE_BYTES
            connection.produce(topic, 0, batch([Record(None, value, int(time.time() * 1000))]))


def filled(make_cluster, settings, factor=-1, **options):
    """A cluster whose replicas all hold the first records in their segments."""
    return fill(make_cluster(settings=settings, **options), factor)


def fill(cluster, factor=-1):
    cluster.create_topic(TOPIC, factor=factor, configs=SEGMENTS)
    produce(cluster, range(RECORDS))
    for node in map(cluster.node, cluster.partitions(TOPIC)[0].replicas):
        wait_until(lambda node=node: len(files(node)) == 3, f"{node} to store the records")
    return cluster


def files(node, topic=TOPIC, suffix="log"):
    return sorted(node.data_dir.glob(f"logs/{topic}-0~*/*.{suffix}"))


def flip(path, position):
    with path.open("r+b") as file:
        wrong = bytes([os.pread(file.fileno(), 1, position)[0] ^ 1])
        os.pwrite(file.fileno(), wrong, position)
        os.fsync(file.fileno())


def flip_batch(node, field="value", segment=0, topic=TOPIC):
    """Corrupts the second batch of a segment."""
    path = files(node, topic)[segment]
    _, length = BATCH_PREFIX.unpack_from(path.read_bytes())
    flip(path, BATCH_PREFIX.size + length + FIELDS[field])


def report(node):
    with contextlib.suppress(OSError, AssertionError):
        return node.admin_json("/cluster")
    return None


def wait_for_repair(node, field="repaired_logs", count=1):
    def is_repaired():
        return (found := report(node)) and found["repair"][field] >= count

    wait_until(is_repaired, f"{field} of {node} to reach {count}")


def wait_until_whole(cluster):
    def is_whole():
        reports = [report(node) for node in cluster.nodes]
        return all(one and not one["health"]["problems"] for one in reports)

    wait_until(is_whole, "the cluster to be whole")
    for node in cluster.nodes:
        node.node_id = node.admin_json("/cluster")["node_id"]


def assert_intact(cluster):
    """The cluster takes a record, and all replicas hold the same bytes."""
    wait_until_whole(cluster)
    produce(cluster, [RECORDS])
    found = [(one.offset, int(one.value.split()[0])) for one in cluster.read(TOPIC)]
    assert found == [(number, number) for number in range(RECORDS + 1)]
    replicas = [cluster.node(one) for one in cluster.partitions(TOPIC)[0].replicas]

    def is_stored():
        return all(len(node.stored_batches(TOPIC, 0)) == RECORDS + 1 for node in replicas)

    wait_until(is_stored, "every replica to store the last record")
    cluster.assert_replicas_identical(TOPIC)


def corrupt_directory(node, what):
    if what == "no journal":
        shutil.rmtree(node.data_dir / "journal")
    else:
        # A small file is lost only together with its second copy.
        copy = "sluice.identity" if what == "sluice.meta" else f"{what}.tmp"
        for path in [node.data_dir / what, *node.data_dir.glob(copy)]:
            # One bit would be corrected.
            flip(path, 20)
            flip(path, 21)


def packed_cluster(make_cluster):
    cluster = make_cluster(settings={**SCRUB, "storage.pack": "always"})
    cluster.create_topic(TOPIC, configs={"segment.bytes": 600_000, "retention.ms": -1})
    values = [b"".join(readings(700, seed)) for seed in range(30)]
    for value in values:
        cluster.produce(TOPIC, 0, batch([Record(None, value, 1_790_000_000_000)]))
    for node in cluster.nodes:
        wait_until(lambda node=node: len(files(node, suffix="pack")) >= 3, f"{node} to pack")
    return cluster, values
