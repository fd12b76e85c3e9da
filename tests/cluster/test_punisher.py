"""Kafka and MQTT load, a transform and a mirror under a random fatal fault every few seconds.

PUNISHER_SECONDS is how long it runs; PUNISHER_FAULTS limits the kinds, as in `kill,wipe`. The run
has rounds, each with its own topics, so that the history and the disks stay small.
"""

import collections
import functools
import os
import struct
import time
import zlib

import pytest
from test_cluster_mirror import mirror_table
from test_cluster_mqtt import Sensors

from support import wait_until
from support.broker import Broker
from support.history_workload import HistoryWorkload
from support.kafka import LATEST, Connection
from support.network import CLIENTS
from support.punisher import PunishedCluster, Punisher
from support.transforms import deploy

SECONDS = int(os.environ.get("PUNISHER_SECONDS", 300))
ROUND_SECONDS = 300
PARTITIONS = 3
MEMORY_BYTES = 130_000_000
SETTINGS = {
    "memory": "130M",
    "mqtt.rules": "events/# -> events",
    "storage.scrub.interval.ms": 5_000,
}
# Small segments, so that there are indexes to corrupt. No clock jump may refuse or expire a record.
CONFIGS = {"segment.bytes": 1 << 20, "retention.ms": -1, "message.timestamp.after.max.ms": 10**15}


class PacedSensors(Sensors):
    def exchange(self, client, unfinished, dup):
        time.sleep(0.4)
        super().exchange(client, unfinished, dup)


def create_topic(broker, name):
    configs = [one for key, value in CONFIGS.items() for one in ("--config", f"{key}={value}")]
    broker.cli("topic", "create", name, "--partitions", PARTITIONS, *configs)


def wait_for_end(end_offset, topic, partition, end):
    wait_until(lambda: end_offset(topic, partition) >= end, f"{topic}-{partition} to reach {end}")


def assert_transformed(site, source, output):
    for partition in range(PARTITIONS):
        keys = [record.key for record in site.read(source, partition)]
        wait_for_end(site.end_offset, output, partition, len(keys))
        assert [record.key for record in site.read(output, partition)] == keys


def assert_mirrored(site, centre, topic):
    """The centre has each record once and in order. Returns their number."""
    count = 0
    with Connection(centre.bootstrap) as connection:
        for partition in range(PARTITIONS):
            stored = [(one.offset, one.key, one.value) for one in site.read(topic, partition)]
            end_offset = functools.partial(connection.offset, timestamp=LATEST)
            wait_for_end(end_offset, topic, partition, len(stored))
            arrived = [
                (struct.unpack(">q", dict(one.headers)["_o"][-8:])[0], one.key, one.value)
                for one in connection.read(topic, partition)
            ]
            assert arrived == stored
            count += len(stored)
    return count


def checksum(site, topic):
    records = (record for index in range(PARTITIONS) for record in site.read(topic, index))
    return zlib.crc32(repr(list(records)).encode())


def punish(site, punisher, chance, topic, clients, seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        leader = site.leader(topic, chance.randrange(PARTITIONS))
        punisher.strike(chance.choice([leader, chance.choice(site.nodes)]))
        # Some faults end before anybody has noticed them, others in the middle of an election.
        time.sleep(chance.uniform(0, 3))
        if len(site.live()) >= 2 and chance.random() < 0.5:
            for client in clients:
                client.wait_for_progress()
        punisher.heal()
        for client in clients:
            client.wait_for_progress()


@pytest.mark.timeout(0)
def test_a_cluster_survives_a_fault_every_few_seconds(make_cluster, seeded, tmp_path):
    options = {"namespaces": True, "disks": True, "kind": PunishedCluster, "start": False}
    site = make_cluster(3, SETTINGS, **options)
    names = [name for name in os.environ.get("PUNISHER_FAULTS", "").split(",") if name]
    punisher, totals = Punisher(site, seeded, names), collections.Counter()
    keys = {"topics": ["events", "history-*"], "partitions": "preserve", "linger.ms": 100}
    with Broker(
        tmp_path / "centre", {"mqtt.anonymous": True}, host=site.network.address(CLIENTS)
    ) as centre:
        for node in site.nodes:
            node.tables = mirror_table(centre, **keys)
        site.start()
        for broker in (centre, site):
            create_topic(broker, "events")
        previous, published = {}, 0
        rounds = -(-SECONDS // ROUND_SECONDS)
        for number in range(rounds):
            topic, output = f"history-{number}", f"copy-{number}"
            for broker, name in ((centre, topic), (site, topic), (site, output)):
                create_topic(broker, name)
            deploy(site, output, "probe", f"-i {topic} -o {output}")
            site.wait_until_in_sync(topic)
            sensors = PacedSensors(site, timeout=5)
            sensors.count = published
            with HistoryWorkload(site, topic, rate=30, sizes=(40, 200, 900)) as workload:
                with sensors:
                    punish(site, punisher, seeded, topic, [workload, sensors], SECONDS / rounds)
                totals.update(workload.judge(tmp_path))
            assert workload.client_errors == []
            sensors.assert_stored()
            published = sensors.count
            assert_transformed(site, topic, output)
            totals["mirrored"] += assert_mirrored(site, centre, topic)
            assert_mirrored(site, centre, "events")
            # The last round's records have been through this round's wipes and repairs.
            assert {name: checksum(site, name) for name in previous} == previous
            site.cli("transform", "delete", output)
            for name in previous:
                site.cli("topic", "delete", name)
            previous = {name: checksum(site, name) for name in (topic, output)}
            punisher.watch_memory()
            print(f"round {number + 1} of {rounds}: {dict(punisher.counts)}, {dict(totals)},")
            print(f"  {published} MQTT messages, peak {punisher.peak_resident_bytes} bytes")
    assert punisher.peak_resident_bytes < MEMORY_BYTES
    site.assert_replicas_identical(topic)
