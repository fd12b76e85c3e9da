"""A mirror, a downlink and orders while one of three Apache Kafka brokers fails.

A producer and a consumer of librdkafka meet the same faults. `pytest -s` prints the seconds from
each election until a record that was written after it has arrived. Each fault then lasts for a
while longer, in which no record may be copied or published again.
"""

import contextlib
import itertools
import os
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from support import network, wait_until
from support.kafka import LATEST, Connection
from support.kafka_cluster import KafkaWithController
from support.mqtt_client import Client
from support.orders import Operator
from support.producers import produce
from support.rules import findings
from support.transforms import read, texts

SITE = "plant-7"
READINGS, COMMANDS, REFERENCE = f"{SITE}.raw", "commands", "reference"
ORDERS = f"{SITE}.sluice-orders"
PARTITIONS = range(3)

RESUME_SECONDS = 45
FETCH_WAIT_SECONDS = 60
# A tenth of the default, for the downlink and for librdkafka's consumer alike.
METADATA_AGE_SECONDS = 30
# The longest wait until everything has resumed.
FAULT_SECONDS = 150
# Then the fault lasts for three more refreshes of the metadata and three fetches.
LASTING_SECONDS = 3 * max(METADATA_AGE_SECONDS, FETCH_WAIT_SECONDS) + 5
COLUMNS = ("readings", "librdkafka producer", "commands", "librdkafka consumer", "order")


@pytest.fixture
def centre(tmp_path):
    if reason := network.why_not():
        pytest.skip(reason)
    settings = {"leader.imbalance.check.interval.seconds": 5}
    with KafkaWithController(tmp_path / "centre", settings) as cluster:
        for topic in (READINGS, COMMANDS, REFERENCE):
            cluster.create_topic(topic, len(PARTITIONS))
        yield cluster


class Traffic:
    """Writes readings, commands and librdkafka's records all the time, and watches the verdict."""

    def __init__(self, centre, gateway):
        self.gateway = gateway
        # The values of each partition, by their offset at the gateway.
        self.readings = [{} for _ in PARTITIONS]
        self.consumed = set()
        self.warnings = set()
        usual = {"bootstrap.servers": centre.bootstrap, "log_level": 0}
        self.producer = Producer(usual | {"enable.idempotence": True})
        age = {"topic.metadata.refresh.interval.ms": METADATA_AGE_SECONDS * 1000}
        self.consumer = Consumer(usual | age | {"group.id": "-", "enable.auto.commit": False})
        self.consumer.assign([TopicPartition(COMMANDS, it, OFFSET_BEGINNING) for it in PARTITIONS])
        self.device = Client(gateway.mqtt_port, "valve", keep_alive=0)
        assert self.device.subscribe(1, ("cmd/#", 1)) == [1]
        self.published = []
        self.is_stopped = threading.Event()

    def receive_commands(self, seconds):
        with contextlib.suppress(TimeoutError):
            while True:
                self.published.append(self.device.message(seconds)[1].decode())

    def write_reading(self, partition, value):
        offset = produce(self.gateway, "raw", [value], partition)
        self.readings[partition][offset] = value
        return offset

    def run(self):
        for number in itertools.count():
            partition = number % len(PARTITIONS)
            self.write_reading(partition, str(number))
            for topic in (COMMANDS, REFERENCE):
                self.producer.produce(topic, str(number), partition=partition)
            self.producer.poll(0)
            self.consumed.update(message.value() for message in self.consumer.consume(100, 0))
            self.receive_commands(0.01)
            if partition == 0:
                for check in ("mirror hq", "downlink hq"):
                    self.warnings.update(findings(self.gateway, check))
            if self.is_stopped.wait(0.25):
                return

    @contextlib.contextmanager
    def running(self):
        with ThreadPoolExecutor(1) as pool, contextlib.closing(self.consumer):
            writing = pool.submit(self.run)
            try:
                yield
            finally:
                self.is_stopped.set()
                writing.result()
        assert self.producer.flush(FAULT_SECONDS) == 0


def has_offset(broker, topic, partition, offset):
    with Connection(broker.bootstrap) as connection:
        return connection.try_offset(topic, partition, LATEST).offset > offset


def wait_for_preferred_leaders(centre):
    def is_settled(partition):
        return partition.leader == partition.replicas[0] and len(partition.in_sync) == 3

    for topic, node in itertools.product((READINGS, COMMANDS, REFERENCE, ORDERS), centre.nodes):
        centre.wait_for_partitions(topic, is_settled, f"the preferred leaders of {topic}", node)


def wait_for_election(centre, victim):
    """The partition that the victim has led and its new leader, for each topic."""
    witness, elected = centre.others(victim)[0], {}
    for topic in (READINGS, COMMANDS, REFERENCE):
        states = centre.wait_for_partitions(
            topic, lambda state: state.leader not in (victim.node_id, -1), "an election", witness
        )
        index = [state.replicas[0] for state in states].index(victim.node_id)
        elected[topic] = index, centre.node(states[index].leader)
    return elected


def measure(name, elected, traffic, operator):
    """The seconds until each of COLUMNS has resumed; None for one that has not."""
    started, marker = time.monotonic(), f"after {name}"

    def seconds_until(condition):
        while not condition():
            if time.monotonic() > started + FAULT_SECONDS:
                return None
            time.sleep(0.2)
        return time.monotonic() - started

    (reading_partition, reading_leader), (partition, leader) = elected[READINGS], elected[COMMANDS]
    reading = traffic.write_reading(reading_partition, marker)
    reports = []
    traffic.producer.produce(
        REFERENCE,
        marker,
        partition=elected[REFERENCE][0],
        on_delivery=lambda error, _: reports.append(error),
    )
    wait_until(lambda: has_offset(leader, COMMANDS, partition, -1), "the new leader to serve")
    command = produce(leader, COMMANDS, [marker], partition)
    # The operator's own command is not under test, so it gets a broker that works.
    operator.centre = SimpleNamespace(bootstrap=leader.bootstrap)
    conditions = [
        lambda: has_offset(reading_leader, READINGS, reading_partition, reading),
        lambda: reports == [None],
        lambda: has_offset(traffic.gateway, COMMANDS, partition, command),
        lambda: marker.encode() in traffic.consumed,
        lambda: operator.run("get", "site", SITE, "--timeout=70s", check=False).returncode == 0,
    ]
    with ThreadPoolExecutor(len(conditions)) as pool:
        return dict(zip(COLUMNS, pool.map(seconds_until, conditions), strict=True))


def run_faults(centre, traffic, operator):
    """Returns the times and the warnings of each fault."""
    # Each broker leads a partition of every other topic.
    victim = centre.leader(ORDERS)
    faults = [(f"restart {node.node_id}", node, node.stop) for node in centre.nodes]
    faults += [
        ("kill", victim, victim.kill),
        ("freeze", victim, victim.pause),
        ("isolation", victim, lambda: centre.isolate(victim)),
    ]
    print(f"\n{'':10}", *(f"{column:>20}" for column in COLUMNS))
    results = {}
    for name, node, inject in faults:
        traffic.warnings.clear()
        with ThreadPoolExecutor(1) as pool:
            injecting = pool.submit(inject)
            times = measure(name, wait_for_election(centre, node), traffic, operator)
            injecting.result()
        cells = (f"{it:.1f}" if it else f"over {FAULT_SECONDS}" for it in times.values())
        print(f"{name:10}", *(f"{cell:>20}" for cell in cells), flush=True)
        time.sleep(LASTING_SECONDS)
        centre.heal()
        wait_for_preferred_leaders(centre)
        wait_until_caught_up(centre, traffic.gateway)
        results[name] = times, set(traffic.warnings)
    return results


def wait_until_caught_up(centre, gateway):
    for partition in PARTITIONS:
        with Connection(gateway.bootstrap) as connection:
            reading_end = connection.offset("raw", partition, LATEST)
        command_end = centre.end_offset(COMMANDS, partition)

        def has_arrived(partition=partition, readings=reading_end, commands=command_end):
            has_commands = has_offset(gateway, COMMANDS, partition, commands - 1)
            return has_commands and centre.end_offset(READINGS, partition) >= readings

        wait_until(has_arrived, f"partition {partition} to catch up", 2 * FAULT_SECONDS)


@pytest.mark.timed
@pytest.mark.timeout(3600)
def test_a_site_works_through_a_restart_a_kill_a_freeze_and_an_isolation(tmp_path, centre):
    operator = Operator(tmp_path, centre)
    downlink = {
        "downlink_topics": [COMMANDS],
        "downlink_metadata_max_age_ms": METADATA_AGE_SECONDS * 1000,
    }
    addresses = [node.bootstrap for node in centre.nodes]
    gateway = operator.gateway(SITE, bootstrap=addresses, **downlink)
    gateway.settings["mqtt.publish.rules"] = f"{COMMANDS} -> cmd/valve topic=rule"
    with gateway:
        gateway.cli("topic", "create", "raw", "--partitions", len(PARTITIONS))
        operator.run("get", "site", SITE)
        traffic = Traffic(centre, gateway)
        with traffic.running():
            wait_for_preferred_leaders(centre)
            wait_until_caught_up(centre, gateway)
            results = run_faults(centre, traffic, operator)
        wait_until_caught_up(centre, gateway)
        all_commands = []
        for partition, readings in enumerate(traffic.readings):
            written = [readings[offset] for offset in sorted(readings)]
            assert texts(centre.read(READINGS, partition)) == written
            commands = texts(centre.read(COMMANDS, partition))
            assert commands and texts(read(gateway, COMMANDS, partition)) == commands
            all_commands += commands
        traffic.receive_commands(5)
        assert Counter(traffic.published) == Counter(all_commands)
        assert "No losses are recorded" in gateway.cli("losses").stdout

    for name, (times, warnings) in results.items():
        assert None not in (times["readings"], times["commands"], times["order"]), results
        assert not (name.startswith("restart") and warnings), results
        if os.environ.get("TEST_TIMING"):
            is_silent = name in ("freeze", "isolation")
            # An isolated broker can answer one refresh itself.
            refreshes_seconds = METADATA_AGE_SECONDS * (2 if name == "isolation" else 1)
            bound = FETCH_WAIT_SECONDS + refreshes_seconds if is_silent else RESUME_SECONDS
            assert times["readings"] <= RESUME_SECONDS and times["commands"] <= bound, results
