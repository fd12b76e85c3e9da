"""A burst with QoS 0 that exceeds the memory for publishes is slowed, and arrives whole."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, bursts, live, wait_until
from support.cluster import Cluster
from support.cluster_mqtt import connect, home
from support.kafka import LATEST, Connection
from support.mqtt_client import Client, publish_packet


def send_and_leave(client, topic, payloads):
    client.socket.settimeout(bursts.SECONDS)
    client.send(b"".join(publish_packet(topic, payload) for payload in payloads))
    client.disconnect()


@pytest.mark.parametrize(
    "device_count, message_count, length",
    [pytest.param(200, 200, 1000, marks=pytest.mark.default), (1, 60_000, 200)],
)
def test_the_log_and_a_subscriber_get_all_of_a_burst(tmp_path, device_count, message_count, length):
    payloads = [f"{number:{length}}" for number in range(message_count)]
    topics = [f"meter/{number}" for number in range(device_count)]
    total = device_count * message_count
    with Broker(tmp_path, {"memory": "130M"}) as broker, Connection(broker.bootstrap) as consumer:
        live.publisher(broker, "first")
        collector = live.subscriber(broker, "meter/#")
        devices = [Client(broker.mqtt_port) for _ in topics]
        received = {topic: [] for topic in topics}
        with ThreadPoolExecutor(device_count) as pool:
            sent = pool.map(send_and_leave, devices, topics, [payloads] * device_count)
            for _ in range(total):
                topic, payload, *_ = collector.message()
                received[topic].append(payload.decode())
            list(sent)
        assert all(got == payloads for got in received.values())
        wait_until(lambda: consumer.offset("mqtt", 0, LATEST) == total + 1, "all in the log")


def test_a_cluster_stores_all_of_a_burst(tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        live.publisher(cluster.nodes[0], "first")
        cluster.wait_until_in_sync("mqtt")
        send_and_leave(connect(home(cluster)), "meter", ["x" * 1000] * 30_000)
        wait_until(lambda: cluster.end_offset("mqtt") == 30_001, "all in the log")
