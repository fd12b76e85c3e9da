"""The ARM binaries on real kernels, with io_uring and a memory cgroup."""

import os
import random
import time

import load
import pytest
from artifacts import TARGETS
from machine import BOARDS, PATIENCE_SECONDS, REMOTE_ADDRESS, Machine
from member import SiteWithMachine, why_not

from support import Broker, mqtt_client
from support.full_workload import FullWorkload
from support.kafka import Connection, Record, batch

KILLS = int(os.environ.get("CROSS_KILLS", "10"))
MEMORY_MAX = 130_000_000
# At the full pace, an emulated node misses its heartbeats.
EMULATION_SLOWDOWN = 5
PARTITIONS = {"sensors": 4, "bulk": 64, "mqtt": 1}
MIRRORED = ("sensors", "mqtt")
# What each client, and the mirror, completes between two kills at least.
PROGRESS_PER_BOOT = 20
SETTINGS = f"""
memory = "130M"
group.initial.rebalance.delay.ms = 0

[[mirror]]
name = "remote"
site = "vm"
target = "{{topic}}"
bootstrap = ["{REMOTE_ADDRESS}"]
topics = {list(MIRRORED)}
partitions = "preserve"
"""


def boards(*names):
    return [pytest.param(BOARDS[name], id=name) for name in names if BOARDS[name].target in TARGETS]


def contents(bootstrap, topic):
    """The key and value of each record, by partition."""
    records = [[] for _ in range(PARTITIONS[topic])]
    for record in load.read_topic(bootstrap, topic, PARTITIONS[topic]):
        records[record.partition()].append((record.key(), record.value()))
    return records


def checked_status(machine):
    status = machine.status()
    assert status["oom_kills"] == 0, machine.console()
    assert status["page_kib"] == machine.board.page_kib
    assert machine.metrics().total("sluice_io_driver", driver="io_uring") >= 1
    return status


def wait_for_progress(machine, progress):
    before = progress()
    machine.wait_until(
        lambda: all(now >= before[name] + PROGRESS_PER_BOOT for name, now in progress().items()),
        f"progress of every client from {before}",
    )


def verify_kafka(machine, topic, producers):
    """Each acknowledged record is at its offset, and there is no other record."""
    [size] = {producer.size for producer in producers}
    stored = set()
    for record in load.read_topic(machine.bootstrap, topic, PARTITIONS[topic]):
        assert record.value() == load.payload(record.key(), size), record.key()
        stored.add((record.partition(), record.offset(), record.key()))
    acknowledged = {one for producer in producers for one in producer.acknowledged}
    assert not acknowledged - stored, "acknowledged records are missing"
    assert not stored - acknowledged, "records are duplicated"
    return len(acknowledged)


def verify_mqtt(machine, publishers):
    """QoS 1 is at least once, so a kill may repeat a message."""
    stored = {value.decode() for _, value in contents(machine.bootstrap, "mqtt")[0]}
    acknowledged = {f"{one.name}/{n}" for one in publishers for n in range(one.completed)}
    assert not acknowledged - stored, "acknowledged messages are missing"
    return len(acknowledged)


def verify_mirror(machine, remote):
    """The remote cluster has the same records as the gateway, in the same order."""
    expected = {topic: contents(machine.bootstrap, topic) for topic in MIRRORED}
    count = sum(len(records) for partitions in expected.values() for records in partitions)
    machine.wait_until(lambda: mirrored_count(remote) >= count, "the mirror to catch up")
    # Its advertised address exists only inside the machine.
    remote.stop()
    remote.start("--advertise", remote.bootstrap)
    for topic in MIRRORED:
        assert contents(remote.bootstrap, topic) == expected[topic], topic
    return count


def mirrored_count(remote):
    with Connection(remote.bootstrap) as connection:
        return sum(
            connection.offset(topic, partition, -1)
            for topic in MIRRORED
            for partition in range(PARTITIONS[topic])
        )


def create_topics(bootstrap, names):
    topics = [
        {"name": name, "num_partitions": PARTITIONS[name], "replication_factor": 1}
        for name in names
    ]
    with Connection(bootstrap) as connection:
        connection.socket.settimeout(PATIENCE_SECONDS)
        response = connection.ask(
            "CreateTopics", 4, topics=topics, timeout_ms=PATIENCE_SECONDS * 1000
        )
    assert [topic.error_code for topic in response.topics] == [0] * len(topics)


@pytest.mark.parametrize("board", boards("arm64-4k", "arm64-16k", "armv7"))
def test_mixed_load_in_130_mb_loses_nothing_over_ten_kills(tmp_path, board):
    delays = random.Random(os.environ.get("TEST_SEED", "1"))
    with (
        Broker(tmp_path / "remote", {"kafka.advertise": REMOTE_ADDRESS}) as remote,
        Machine(tmp_path, board, 256, MEMORY_MAX, SETTINGS, remote.kafka_port) as machine,
    ):
        machine.boot()
        create_topics(remote.bootstrap, MIRRORED)
        create_topics(machine.bootstrap, PARTITIONS)

        def producer(topic, codec, size, window):
            return load.KafkaProducer(
                machine.bootstrap, topic, PARTITIONS[topic], codec, size, window
            )

        codecs = ("none", "gzip", "snappy", "lz4", "zstd")
        sensors = [producer("sensors", codec, 200, 40) for codec in codecs]
        bulk = [producer("bulk", codec, 200_000, 32) for codec in ("none", "lz4")]
        publishers = [load.MqttPublisher(machine.mqtt_port, f"sensor-{n}") for n in range(20)]
        group_member = load.KafkaConsumer(machine.bootstrap, ["sensors", "bulk"])
        subscriber = load.MqttSubscriber(machine.mqtt_port, "subscriber")

        statuses = []
        with load.running([*sensors, *bulk, *publishers, group_member, subscriber]) as clients:

            def progress():
                return clients() | {"mirror": mirrored_count(remote)}

            try:
                for _ in range(KILLS):
                    wait_for_progress(machine, progress)
                    time.sleep(delays.uniform(0, 2))
                    statuses.append(checked_status(machine))
                    machine.kill()
                    assert "the broker exited" not in machine.console()
                    machine.boot()
                wait_for_progress(machine, progress)
            finally:
                print(f"boot {machine.boots}: {progress()}")
        group_member.client.close()
        for one in sensors + bulk:
            assert one.client.flush(PATIENCE_SECONDS) == 0 and not one.errors

        counts = {
            "small Kafka records": verify_kafka(machine, "sensors", sensors),
            "Kafka records of 200 kB": verify_kafka(machine, "bulk", bulk),
            "MQTT messages": verify_mqtt(machine, publishers),
            "mirrored": verify_mirror(machine, remote),
        }
        statuses.append(checked_status(machine))
    # The kernel rounds the limit down to pages.
    assert all(0 <= MEMORY_MAX - status["memory_max"] < 16384 for status in statuses)
    rss_peak = max(status["rss_peak_kib"] for status in statuses) * 1024
    cgroup_peak = max(status["cgroup_peak"] for status in statuses)
    print(f"{KILLS} kills, {counts}")
    print(f"peak RSS {rss_peak / 1e6:.0f} MB, cgroup with page cache {cgroup_peak / 1e6:.0f} MB")


@pytest.mark.parametrize("board", boards("arm64-4k"))
def test_a_cluster_node_with_everything_at_once_survives_ten_kills(tmp_path, board):
    if reason := why_not():
        pytest.skip(reason)
    chance = random.Random(os.environ.get("TEST_SEED", "1"))
    with SiteWithMachine(tmp_path / "site", board) as site:
        node = site.nodes[0]
        with FullWorkload(site, 0, chance.random(), EMULATION_SLOWDOWN) as workload:
            for kill in range(KILLS):
                site.load_machine(workload, as_home=kill == KILLS - 1)
                time.sleep(chance.uniform(0, 5))
                checked_status(node.machine)
                node.kill()
                print(f"{time.strftime('%T')} kill {kill + 1}: {node.memory()}", flush=True)
                workload.wait_for_progress()
                site.start()
            site.load_machine(workload, as_home=False)
            print(f"{KILLS} kills, {workload.judge(tmp_path)}")
        site.wait_until_healthy()
        assert 0 <= MEMORY_MAX - checked_status(node.machine)["memory_max"] < 16384
        site.assert_within_memory()


@pytest.mark.parametrize("board", boards("armv7"))
def test_a_64_mb_board_starts_and_takes_records(tmp_path, board):
    with Machine(tmp_path, board, 64, 64_000_000, "") as machine:
        machine.boot()
        create_topics(machine.bootstrap, ["sensors"])
        values = [load.payload(number, 1000) for number in range(1000)]
        with Connection(machine.bootstrap) as connection:
            for start in range(0, len(values), 100):
                now = int(time.time() * 1000)
                records = [Record(None, value, now) for value in values[start : start + 100]]
                assert connection.produce("sensors", 0, batch(records)) == start
        publisher = mqtt_client.Client(machine.mqtt_port, "boiler", timeout=PATIENCE_SECONDS)
        publisher.publish("plant/boiler", "21.5", qos=1, packet_id=1)
        publisher.expect(mqtt_client.PUBACK, 1)
        machine.kill()
        machine.boot()
        assert [value for _, value in contents(machine.bootstrap, "sensors")[0]] == values
        assert contents(machine.bootstrap, "mqtt") == [[(b"plant/boiler", b"21.5")]]
        print(checked_status(machine))
