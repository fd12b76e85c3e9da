"""No message is stored after one of its connection that the client has to send again.

Schema validation without a registry refuses messages temporarily, like a full disk, and can be
switched many times a second. Each switch races with the batches on their way to the partition.
"""

import collections
import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.kafka import Connection, checked
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, Client, Closed

READINGS = 30
SWITCHES = 40
# The qualities of a sensor's readings, in turn.
QUALITIES = [(1,), (2,), (1, 0, 2)]


def set_refusing(broker, is_refusing):
    value = "true" if is_refusing else "false"
    config = {"name": "confluent.value.schema.validation", "config_operation": 0, "value": value}
    topic = {"resource_type": 2, "resource_name": "mqtt", "configs": [config]}
    with Connection(broker.bootstrap) as operator:
        checked(operator.ask("IncrementalAlterConfigs", 1, resources=[topic]).responses[0])


def start_publisher(broker):
    client = Client(broker.mqtt_port)
    client.publish("first", "first 0 0", 1, 1)
    client.expect(PUBACK, 1)
    return client


def run_sensor(broker, number, stop):
    """Each reading names its connection, its number, and the last earlier one with QoS 1 or 2."""
    qualities = list(itertools.islice(itertools.cycle(QUALITIES[number % 3]), READINGS))
    for attempt in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
        name = f"{number}-{attempt}"
        if number % 2:
            client = Client5(broker.mqtt_port, f"sensor-{number}", session_expiry=60)
        else:
            client = Client(broker.mqtt_port, f"sensor-{number}")
        with contextlib.closing(client), contextlib.suppress(Closed):
            previous = 0
            for reading, qos in enumerate(qualities, 1):
                client.publish(f"plant/{number}", f"{name} {reading} {previous}", qos, reading)
                previous = reading if qos else previous
                time.sleep(0.0001)
            for _ in filter(None, qualities):
                client.receive()


def publish_while_switching(broker):
    start_publisher(broker).close()
    stop = threading.Event()
    with ThreadPoolExecutor(12) as pool:
        sensors = [pool.submit(run_sensor, broker, number, stop) for number in range(12)]
        try:
            for is_refusing in [True, False] * SWITCHES:
                set_refusing(broker, is_refusing)
                time.sleep(0.02)
        finally:
            stop.set()
        for sensor in sensors:
            sensor.result()


def assert_in_order(records):
    stored = collections.defaultdict(lambda: {b"0"})
    for record in records:
        name, reading, previous = record.value.split()
        assert previous in stored[name], f"{name}: {reading} has overtaken {previous}"
        stored[name].add(reading)
    assert any(len(readings) > 2 for readings in stored.values())


def refused(broker):
    return broker.metrics().total("sluice_mqtt_publishes_refused_total")


@pytest.mark.parametrize(("shards", "flash"), [(3, "off"), (3, "on"), (1, "off")])
def test_on_a_single_node(tmp_path, shards, flash):
    with Broker(tmp_path, {"shards": shards, "memory": "400M", "storage.flash": flash}) as broker:
        publish_while_switching(broker)
        assert refused(broker) > 0
        with Connection(broker.bootstrap) as reader:
            assert_in_order(reader.read("mqtt"))


def test_in_a_cluster(tmp_path):
    with Cluster(tmp_path, settings={"num.partitions": 3}) as cluster:
        publish_while_switching(cluster.nodes[0])
        assert sum(map(refused, cluster.nodes)) > 0
        assert_in_order(record for index in range(3) for record in cluster.read("mqtt", index))


@pytest.mark.default
def test_a_refused_message_with_qos_0_leaves_its_connection_usable(tmp_path):
    with Broker(tmp_path, {"shards": 2, "memory": "256M"}) as broker:
        # One on each shard.
        clients = [start_publisher(broker) for _ in range(2)]
        set_refusing(broker, True)
        for client in clients:
            client.publish("plant", "lost")
        wait_until(lambda: refused(broker) == 2, "the refusals")
        set_refusing(broker, False)
        for client in clients:
            client.publish("plant", "stored", 1, 2)
            client.expect(PUBACK, 2)
