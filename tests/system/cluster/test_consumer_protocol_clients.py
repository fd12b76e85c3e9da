"""Java, franz-go and librdkafka in one KIP-848 group, while its coordinator is killed."""

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from support import wait_until
from support.consumer_group import describe
from support.kafka import Connection, Record, batch

CACHE = Path(__file__).resolve().parents[2] / ".cache"
PARTITIONS = 6
# Each reads GROUP and PATTERN, prints `read VALUE` for each record, and ends with its input.
LIBRDKAFKA = """
import os, select, sys
from confluent_kafka import Consumer
consumer = Consumer({"bootstrap.servers": os.environ["BOOTSTRAP"], "group.id": os.environ["GROUP"],
                     "group.protocol": "consumer", "auto.offset.reset": "earliest"})
consumer.subscribe([os.environ["PATTERN"]])
while not select.select([sys.stdin], [], [], 0)[0]:
    if (message := consumer.poll(0.1)) and not message.error():
        print("read", message.value().decode(), flush=True)
consumer.close()
"""
JAVA = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"]
COMMANDS = {
    "java": [*JAVA, f"{CACHE}/java/classes:{CACHE}/java/libs/*", "GroupMember"],
    "franz-go": [CACHE / "go/suite", "-test.run", "^TestFranzGroupMember$"],
    "librdkafka": [sys.executable, "-c", LIBRDKAFKA],
}


def start(stack, name, bootstrap, directory):
    variables = {"BOOTSTRAP": bootstrap, "GROUP": "g", "PATTERN": "^site-[0-9]+"}
    with (directory / f"{name}.log").open("w") as log:
        process = subprocess.Popen(
            COMMANDS[name], env=os.environ | variables, stdin=subprocess.PIPE, stdout=log
        )
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def read_by(directory, name):
    lines = (directory / f"{name}.log").read_text().splitlines()
    return [line.split()[1] for line in lines if line.startswith("read ")]


def stable_group(cluster, size, partitions):
    def attempt():
        with Connection(cluster.coordinator("g").bootstrap) as kafka:
            group = describe(kafka, "g")
        counts = [len(assigned) for _, assigned, _ in group.members.values()]
        return group.state == "Stable" and counts == [partitions // size] * size and group

    return wait_until(attempt, f"a stable group of {size}")


@pytest.mark.parametrize("nodes", [1, 3])
def test_three_clients_read_each_record_once(make_cluster, tmp_path, nodes):
    cluster = make_cluster(nodes, {"group.consumer.heartbeat.interval.ms": 200}, start=False)
    if nodes == 1:
        cluster.nodes[0].seeds = []
    cluster.start()
    cluster.create_topic("site-1", PARTITIONS)
    written = []

    def write_and_wait(topic):
        for partition in range(PARTITIONS):
            written.append(str(len(written)))
            record = Record(None, written[-1].encode(), int(time.time() * 1000))
            cluster.produce(topic, partition, batch([record]))
        wait_until(lambda: set(everything_read()) >= set(written), "the records")

    def everything_read():
        return [value for name in COMMANDS for value in read_by(tmp_path, name)]

    with contextlib.ExitStack() as stack:
        # The Go program takes one address.
        entry = (cluster.others(cluster.coordinator("g")) or cluster.nodes)[0]
        members = [start(stack, name, entry.bootstrap, tmp_path) for name in COMMANDS]
        before = stable_group(cluster, 3, PARTITIONS)
        write_and_wait("site-1")
        assert [len(read_by(tmp_path, name)) for name in COMMANDS] == [2, 2, 2]
        cluster.wait_until_in_sync("__consumer_offsets")
        coordinator = cluster.coordinator("g")
        coordinator.kill()
        if nodes == 1:
            cluster.start(coordinator)
        write_and_wait("site-1")
        assert stable_group(cluster, 3, PARTITIONS) == before
        # Only heartbeats at the new coordinator can move the members to the new topic.
        cluster.create_topic("site-2", PARTITIONS, factor=min(nodes, 2))
        stable_group(cluster, 3, 2 * PARTITIONS)
        write_and_wait("site-2")
        for left, member in zip((2, 1, 0), members, strict=True):
            member.stdin.close()
            assert member.wait(60) == 0
            if left:
                stable_group(cluster, left, 2 * PARTITIONS)
                write_and_wait("site-1")
    assert sorted(everything_read()) == sorted(written)
