"""A record involves only the shards of its producer, its partition and its consumers.

The tests count messages between shards and the wake-ups that these cause, and set no time bound.
"""

import contextlib
import json
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.kafka import Connection
from support.mqtt_client import PUBACK, PUBCOMP, PUBREC, Client, packet, publish_packet
from support.registry import batch_of

SHARDS = [2, pytest.param(8, marks=pytest.mark.default), 32]
RECORDS = 60
MESSAGES, WAKE_UPS = "sluice_shard_messages_total", "sluice_shard_bells_total"
RECEIVED, PRODUCED = "sluice_received_bytes_total", "sluice_produced_records_total"


def settings(shards, **more):
    return {"shards": shards, "memory": f"{130 * shards}M", "mqtt.rules": "# -> t", **more}


def counters(broker):
    found = {name: Counter() for name in (MESSAGES, WAKE_UPS, RECEIVED, PRODUCED)}
    for sample in broker.metrics().samples:
        if sample.name in found:
            found[sample.name][sample.labels["shard"]] += sample.value
    return found


def growth(broker, before):
    return {name: counts - before[name] for name, counts in counters(broker).items()}


def assert_traffic(broker, send, shards_max, messages_max, owners_max=0):
    """`send()` moves one record. So many further shards may own state that it changes.

    Timers send messages too. So one good round is enough, and from the second on an equally long
    pause is subtracted. A message for each record would show in all of them.
    """
    for attempt in range(6):
        began, before = time.monotonic(), counters(broker)
        for _ in range(RECORDS):
            send()
        grown = growth(broker, before)
        involved = set(grown[RECEIVED] | grown[PRODUCED])
        assert grown[PRODUCED].total() == RECORDS and len(involved) <= shards_max
        most = grown[MESSAGES] | grown[WAKE_UPS]
        if attempt > 0:
            seconds, before = time.monotonic() - began, counters(broker)
            time.sleep(seconds)
            most -= growth(broker, before)[MESSAGES]
        others = {one: most[one] for one in most.keys() - involved if most[one] > RECORDS / 2}
        each = sum(most[one] for one in involved | others.keys()) / RECORDS
        print(f"{len(involved)} shards, {each:.1f} messages for a record")
        if len(others) <= owners_max and each <= messages_max:
            return
    raise AssertionError(f"{each:.1f} messages for a record; on other shards: {others}")


def subscriber(broker, name, *filters, clean=True):
    client = Client(broker.mqtt_port, name, clean=clean, keep_alive=0)
    assert client.subscribe(1, *((one, 1) for one in filters)) == [1] * len(filters)
    return client


def publish(client, topics):
    numbered = list(enumerate(topics, 1))
    client.send(b"".join(publish_packet(topic, "x", 1, one) for one, topic in numbered))
    for packet_id, _ in numbered:
        client.expect(PUBACK, packet_id)


def delivery(publisher, topic, *receivers):
    def send():
        publish(publisher, [topic])
        assert all(one.message()[0] == topic for one in receivers)

    return send


def bystanders(broker, shards):
    """Subscribers of each kind on all shards, of which number N matches only `to/N/...`."""
    for number in range(shards):
        subscriber(broker, f"offline-{number}", f"offline/{number}", clean=False).disconnect()
        subscriber(broker, f"gone-{number}", "#").disconnect()
    wait_until(lambda: not broker.metrics().total("sluice_mqtt_connections"), "the disconnects")
    return [
        subscriber(broker, str(one), f"to/{one}/a", f"+/{one}/b/#", f"$share/g/to/{one}/shared")
        for one in range(shards)
    ]


@pytest.mark.parametrize("shards", SHARDS)
def test_an_mqtt_message(tmp_path, shards):
    rules = {"mqtt.publish.rules": "t -> to/1/a"}
    with Broker(tmp_path, settings(shards, **rules)) as broker:
        broker.cli("topic", "create", "t", "--partitions", 4)
        clients, publisher = bystanders(broker, shards), Client(broker.mqtt_port)
        assert_traffic(broker, delivery(publisher, "nobody"), 2, 4)
        assert_traffic(broker, delivery(publisher, "to/1/a", clients[1]), 3, 5)
        assert_traffic(broker, delivery(publisher, f"to/{shards - 1}/b/c", clients[-1]), 3, 5)
        with Connection(broker.bootstrap) as producer:

            def produce():
                producer.produce("t", 2, batch_of(b"x"))
                assert clients[1].message()[0] == "to/1/a"

            assert_traffic(broker, produce, 3, 5)


@pytest.mark.parametrize("shards", [2, 8, 32])
def test_an_mqtt_message_that_changes_state_also_involves_its_owner(tmp_path, shards):
    """A group, the retained messages and the log of intents are each on one shard."""

    def retained():
        publisher.publish("to/1/a", "x", 1, 1, retain=True)
        publisher.expect(PUBACK, 1)
        assert clients[1].message()[0] == "to/1/a"

    def exactly_once():
        publisher.publish("to/1/a", "x", 2, 1)
        publisher.expect(PUBREC, 1)
        publisher.release(1)
        publisher.expect(PUBCOMP, 1)
        assert clients[1].message()[0] == "to/1/a"

    with Broker(tmp_path, settings(shards)) as broker:
        broker.cli("topic", "create", "t", "--partitions", 4)
        clients = bystanders(broker, shards)
        publisher = Client(broker.mqtt_port, "publisher", clean=False)
        assert_traffic(broker, delivery(publisher, "to/1/shared", clients[1]), 3, 8, owners_max=1)
        assert_traffic(broker, retained, 3, 8, owners_max=1)
        assert_traffic(broker, exactly_once, 3, 10, owners_max=1)


@pytest.mark.parametrize("shards", [2, 8, 32])
@pytest.mark.parametrize(("qos", "retain"), [(1, True), (2, False), (2, True)])
def test_retained_values_and_intents_travel_in_batches(tmp_path, shards, qos, retain):
    def messages(client):
        before, ids = counters(broker), range(1, RECORDS + 1)
        client.send(b"".join(publish_packet(str(n), "x", qos, n, retain=retain) for n in ids))
        for packet_id in ids:
            client.expect(PUBACK if qos == 1 else PUBREC, packet_id)
        if qos == 2:
            client.send(b"".join(packet(0x62, n.to_bytes(2)) for n in ids))
            for packet_id in ids:
                client.expect(PUBCOMP, packet_id)
        grown = growth(broker, before)[MESSAGES]
        # A scrape itself brings one shard messages from all others.
        first, second = (growth(broker, counters(broker))[MESSAGES] for _ in range(2))
        return max((grown - (first & second)).values(), default=0)

    with Broker(tmp_path, settings(shards)) as broker:
        broker.cli("topic", "create", "t", "--partitions", 1)
        # On different shards, so that not both have the internal partition.
        for client in [Client(broker.mqtt_port, name, clean=False) for name in "ab"]:
            assert any(messages(client) < RECORDS / 2 for _ in range(20))


@pytest.mark.parametrize("shards", [2, 8])
def test_a_group_rotates_over_all_shards_and_repeats_nothing_when_members_leave(tmp_path, shards):
    with Broker(tmp_path, settings(shards)) as broker:
        broker.cli("topic", "create", "t", "--partitions", shards)
        members = [subscriber(broker, str(one), "$share/g/#") for one in range(2 * shards)]
        publisher = Client(broker.mqtt_port)
        while members:
            topics = {f"{len(members)}/{number}" for number in range(len(members))}
            # It passes each shard, which has then asked for its members' next messages.
            wait_until(lambda: connected(broker) == len(members), "the members")
            publish(publisher, topics)
            assert {one.message(timeout=10)[0] for one in members} == topics
            members.pop().disconnect()


def connected(broker):
    return broker.admin_json("/mqtt")["shared_subscriptions"][0]["connected"]


@pytest.mark.parametrize("shards", SHARDS)
def test_a_kafka_record(tmp_path, shards):
    with Broker(tmp_path, settings(shards)) as broker, contextlib.ExitStack() as stack:
        broker.cli("topic", "create", "t", "--partitions", shards)
        producer, consumer = (stack.enter_context(Connection(broker.bootstrap)) for _ in range(2))
        pool, partition, offsets = stack.enter_context(ThreadPoolExecutor(1)), shards - 1, []

        def produce():
            offsets.append(producer.produce("t", partition, batch_of(b"x")))

        def produce_then_fetch():
            produce()
            assert consumer.fetch("t", partition, offsets[-1])

        def fetch_then_produce():
            fetched = pool.submit(consumer.fetch, "t", partition, offsets[-1] + 1)
            produce()
            assert fetched.result()

        assert_traffic(broker, produce, 2, 4)
        assert_traffic(broker, produce_then_fetch, 3, 8)
        assert_traffic(broker, fetch_then_produce, 3, 12)


def test_an_mqtt_message_at_the_home_of_a_cluster(tmp_path):
    with Cluster(tmp_path, settings=settings(8)) as cluster:
        Client(cluster.nodes[0].mqtt_port).disconnect()
        home = cluster.leader("__mqtt_sessions")
        cluster.create_topic(
            "t", 1, replicas=[one.node_id for one in [home, *cluster.others(home)]]
        )
        clients, publisher = bystanders(home, 8), Client(home.mqtt_port)
        assert_traffic(home, delivery(publisher, "to/5/a", clients[5]), 3, 8)


def test_clients_that_come_and_go_under_load_miss_nothing(tmp_path, seeded):
    """Their shards skip the records of others, also while new filters are on their way."""
    with Broker(tmp_path, settings(8)) as broker, ThreadPoolExecutor(1) as pool:
        broker.cli("topic", "create", "t", "--partitions", 3)
        _connected, publisher = bystanders(broker, 8), Client(broker.mqtt_port)
        client, is_done = subscriber(broker, "device", "a", clean=False), False

        def flood():
            other = Client(broker.mqtt_port)
            while not is_done:
                publish(other, [f"other/{number}" for number in range(20)])

        flooding = pool.submit(flood)
        try:
            for number in range(80):
                assert client.subscribe(1, (f"own/{number}", 1)) == [1]
                sent = [f"own/{seeded.randint(0, number)}", f"own/{number}"]
                if is_offline := seeded.random() < 0.5:
                    client.disconnect()
                publish(publisher, sent)
                if is_offline:
                    client = Client(broker.mqtt_port, "device", clean=False)
                assert sorted(client.message()[0] for _ in sent) == sorted(sent)
        finally:
            is_done = True
        flooding.result()


@pytest.mark.default
def test_deleted_records_of_others_are_no_loss_of_a_session_whose_shard_skipped_them(tmp_path):
    with Broker(tmp_path, settings(4)) as broker:
        broker.cli("topic", "create", "t")
        publisher = Client(broker.mqtt_port)
        clients = [subscriber(broker, f"d{one}", f"to/{one}", clean=False) for one in range(8)]
        # Two of them are on different shards, so the dispatcher has passed the others' records.
        publish(publisher, ["other"] * 50 + ["to/0", "to/1"])
        assert [one.message()[0] for one in clients[:2]] == ["to/0", "to/1"]
        for client in clients[2:]:
            client.disconnect()
        broker.cli("topic", "trim", "t", "--offset", 50)
        for number in range(2, 8):
            client = Client(broker.mqtt_port, f"d{number}", clean=False)
            delivery(publisher, f"to/{number}", client)()
        assert broker.admin_json("/losses")["losses"] == []


def test_doctor_names_a_topic_with_too_few_partitions(tmp_path):
    def finding():
        report = json.loads(broker.cli("doctor", "--output", "json", check=False).stdout)
        return next((one for one in report["checks"] if one["name"] == "partitions"), None)

    def is_found():
        for producer in producers * 10:
            producer.produce("t", 0, records)
        return broker.admin_json("/config")["bottleneck"]

    with Broker(tmp_path, settings(16)) as broker, contextlib.ExitStack() as stack:
        # Compression makes the partition's shard the busy one, whatever the speed of this client.
        configs = ["-c", "compression.type=gzip", "-c", "retention.bytes=50M"]
        broker.cli("topic", "create", "t", *configs)
        producers = [stack.enter_context(Connection(broker.bootstrap)) for _ in range(4)]
        records = batch_of(" ".join(map(str, range(50_000))).encode())
        assert finding() is None
        wait_until(is_found, "a busy shard")
        found = finding()
        assert "topic t limits the broker: it has 1 partition on 1 of 16 shards" in found["detail"]
        broker.cli(*found["advice"].split("`")[1].split()[1:])
        assert finding() is None
