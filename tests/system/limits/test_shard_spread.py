"""With its defaults, MQTT has one partition, and still spreads its work over a server's shards."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.mqtt_client import PUBACK, Client, publish_packet

SHARDS = 10
SETTINGS = {"shards": SHARDS, "memory": "512M"}
READS = "sluice_mqtt_subscriber_reads_total"


def by_shard(broker, name):
    counts = Counter()
    for sample in broker.metrics().samples:
        if sample.name == name:
            counts[sample.labels["shard"]] += sample.value
    return counts


def subscriber(broker, topic_filter, name=""):
    client = Client(broker.mqtt_port, name, clean=not name, keep_alive=0)
    assert client.subscribe(1, (topic_filter, 1)) == [1]
    return client


def publish(client, messages, retain=False):
    for packet_id, (topic, payload) in enumerate(messages, 1):
        client.send(publish_packet(topic, payload, 1, packet_id, retain=retain))
    for packet_id in range(1, len(messages) + 1):
        client.expect(PUBACK, packet_id)


def exchange(broker, subscribers, seeded):
    """Subscriber N has the filter `N/#`, and gets its publisher's messages in order."""

    def pair(number, messages):
        publish(Client(broker.mqtt_port), messages)
        assert [subscribers[number].message()[:2] for _ in messages] == messages

    plans = [
        [(f"{number}/{seeded.randrange(20)}", b"%d" % serial) for serial in range(50)]
        for number in range(len(subscribers))
    ]
    with ThreadPoolExecutor(len(plans)) as pool:
        list(pool.map(pair, range(len(plans)), plans))


@pytest.mark.parametrize("is_live", [pytest.param(False, marks=pytest.mark.default), True])
def test_the_shard_of_the_only_partition_leaves_other_work_to_the_rest(tmp_path, seeded, is_live):
    with Broker(tmp_path, SETTINGS | {"mqtt.live.delivery": is_live}) as broker:
        subscribers = [subscriber(broker, f"{number}/#") for number in range(8 * SHARDS)]
        connections = by_shard(broker, "sluice_mqtt_connections")
        exchange(broker, subscribers[:SHARDS], seeded)
        [owner] = +by_shard(broker, "sluice_produced_records_total")
        assert connections[owner] < max(connections.values()) / 2
        before = by_shard(broker, READS)
        publisher = Client(broker.mqtt_port)
        for _ in range(30):
            publish(publisher, [("1/a", b"x")])
            assert subscribers[1].message()[0] == "1/a"
        [(reader, _)] = (by_shard(broker, READS) - before).most_common(1)
        assert reader != owner


def test_subscribers_follow_a_topic_that_is_deleted_and_created_again(tmp_path, seeded):
    with Broker(tmp_path, SETTINGS | {"mqtt.live.delivery": False}) as broker:
        subscribers = [subscriber(broker, f"{number}/#") for number in range(SHARDS)]
        for number in range(SHARDS):
            exchange(broker, subscribers, seeded)
            broker.cli("topic", "delete", "mqtt")
            # The next partition is on another shard.
            broker.cli("topic", "create", f"other-{number}")


def test_the_order_holds_at_each_node_of_a_cluster(tmp_path, seeded):
    with Cluster(tmp_path, settings=SETTINGS | {"mqtt.live.delivery": False}) as cluster:
        subscribers = [subscriber(cluster.nodes[0], f"{number}/#") for number in range(SHARDS)]
        for node in cluster.nodes:
            exchange(node, subscribers, seeded)


def test_a_directory_opens_with_the_shards_of_a_larger_server_and_back(tmp_path):
    """Release 0.4.0 has chosen at most 16."""
    broker = Broker(tmp_path)
    names = [f"device-{number}" for number in range(20)]
    waiting = None
    for shards in (16, 48, 16):
        broker.settings |= {"shards": shards, "memory": f"{256 * shards}MiB"}
        with broker:
            for name in names:
                if waiting:
                    client = Client(broker.mqtt_port, name, clean=False)
                    assert client.message()[1] == waiting
                else:
                    client = subscriber(broker, name, name)
                client.disconnect()
            wait_until(lambda: not broker.metrics().total("sluice_mqtt_connections"), "the ends")
            waiting = b"%d" % shards
            publish(Client(broker.mqtt_port), [(name, waiting) for name in names])


@pytest.mark.default
def test_large_retained_messages_pass_between_shards_in_pages(tmp_path, seeded):
    messages = [(f"a/{number:03}", seeded.randbytes(1500)) for number in range(400)]
    # These are cached, read alone, and streamed.
    for number, size in zip(seeded.sample(range(400), 3), (10, 40_000, 100_000), strict=True):
        messages[number] = (messages[number][0], seeded.randbytes(size))

    def shard_messages(client):
        before = broker.metrics().total("sluice_shard_messages_total")
        client.subscribe(1, ("a/#", 0))
        assert [client.message()[:2] for _ in messages] == messages
        return broker.metrics().total("sluice_shard_messages_total") - before

    with Broker(tmp_path, {"shards": 2}) as broker:
        clients = [Client(broker.mqtt_port) for _ in range(2)]
        publish(clients[0], seeded.sample(messages, len(messages)), retain=True)
        for client in clients:
            # A slow shard sends itself a message each time that it yields.
            assert any(shard_messages(client) < len(messages) for _ in range(5))
