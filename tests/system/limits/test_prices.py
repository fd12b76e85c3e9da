"""Each kind of lasting object takes no more memory than it reserves from the pool.

A case adds objects twice, and measures the second time. It compares the growth of the anonymous
memory and of the sockets with that of the pool. `pytest -s` prints the figures.
"""

import itertools
import time

import pytest

from support import Broker, free_port, pool, registry, tables, wait_until
from support.cluster import Cluster
from support.crowds import anonymous_bytes, produce, subscribed
from support.desired_state import TOPIC, write_table
from support.forwarding import LimitedBroker, bridge_table
from support.mirror_tables import completed
from support.mqtt5_client import Client5
from support.mqtt_client import PINGRESP, PUBACK, Client
from support.secure import SecureMqtt, Site
from support.transforms import deploy, deploy_builtin

SOCKET_BYTES = 4_000
COUNT = 2_000
# Records that wait for their write-back, outside the pool.
WRITE_BACK_BYTES = 2_000_000
SITE = {
    "mqtt.rules": ["plant/+/# -> device.{1}"],
    "mqtt.publish.rules": [f"{TOPIC} -> setpoint/{{key}} retain=true"],
}


@pytest.fixture(autouse=True)
def _many_files():
    with pool.many_files():
        yield


def check(name, brokers, add, count=COUNT, sockets=0, buffer_bytes=0):
    """`add` takes numbers, and returns what keeps their objects alive."""
    kept = [add(range(count))]
    before = [(pool.used(broker), anonymous_bytes(broker)) for broker in brokers]
    kept.append(add(range(count, 2 * count)))
    excesses = []
    for broker, (used_bytes, taken_bytes) in zip(brokers, before, strict=True):
        taken = (anonymous_bytes(broker) - taken_bytes - buffer_bytes) / count
        taken += sockets * SOCKET_BYTES
        reserved = (pool.used(broker) - used_bytes) / count
        print(f"\n{name}: takes {taken:.0f} bytes, reserves {reserved:.0f}")
        excesses.append(taken - reserved)
    assert max(excesses) <= 0


def fill_topics(broker, numbers):
    names = [f"device.{number:05}" for number in numbers]
    assert pool.create_topics(broker, names) == names
    pool.produce_to_all(broker, names)


def fill_wide_topics(broker, numbers):
    names = [f"device.{number:05}" for number in numbers[::100]]
    assert pool.create_topics(broker, names, 100) == names
    pool.produce_to_all(broker, names, 100)


@pytest.mark.parametrize("fill", [fill_topics, fill_wide_topics])
def test_partitions(tmp_path, fill):
    with Broker(tmp_path, SITE) as broker:
        check(fill.__name__, [broker], lambda numbers: fill(broker, numbers))


def test_mirrored_partitions(tmp_path):
    with Broker(tmp_path / "centre", {"memory": "400M"}) as centre:
        table = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\ntopics = "device.*"\n'
        )
        with Broker(tmp_path / "gateway", SITE, table + "linger.ms = 0\n") as gateway:

            def add(numbers):
                fill_topics(gateway, numbers)
                total = "sluice_mirror_records_total"
                wait_until(lambda: gateway.metrics().total(total) == numbers.stop, "the mirror")

            check("mirrored topic", [gateway], add)


def test_bridged_partitions(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path, SITE, bridge_table(cloud.port)) as gateway:

        def add(numbers):
            fill_topics(gateway, numbers)
            wait_until(lambda: len(cloud.arrivals) >= numbers.stop, "the bridge")
            # Until the cursors are stored.
            time.sleep(2)

        check("bridged topic", [gateway], add)


def test_transformed_partitions(tmp_path):
    with Broker(tmp_path) as broker:
        pool.create_topics(broker, ["in"])
        deploy_builtin(broker, "t", "redact", "--var FIELDS=a -i in -o out")

        def add(numbers):
            broker.cli("topic", "alter", "in", "--partitions", numbers.stop)
            pool.produce_to_all(broker, ["in"], numbers.stop)
            time.sleep(5)

        check("transformed partition", [broker], add, 1_000)


def test_modules(tmp_path):
    with Broker(tmp_path) as broker:

        def add(numbers):
            for number in numbers:
                pool.create_topics(broker, [f"in{number}"])
                deploy(broker, f"t{number}", "identity", f"-i in{number} --on ingest --memory 2Mi")
                pool.produce_to_all(broker, [f"in{number}"])

        check("module", [broker], add, 4)


def test_replicas(tmp_path):
    with Cluster(tmp_path) as cluster:

        def add(numbers):
            for number in numbers[::100]:
                cluster.create_topic(f"t{number}", 100)
                record = pool.batch([pool.Record(None, b"21.5", int(time.time() * 1000))])
                for index, state in enumerate(cluster.partitions(f"t{number}")):
                    with pool.Connection(cluster.node(state.leader).bootstrap) as connection:
                        connection.produce(f"t{number}", index, record)

        check("replica", cluster.nodes, add, 1_000)


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("publisher", {"filters": []}),
        ("publisher with a will", {"filters": [], "will": ("state/offline", "x" * 100, 1, True)}),
        ("subscriber", {}),
        ("persistent subscriber", {"clean": False}),
        ("subscriber with ten filters", {"filters": [f"cmd/{{}}/{n}" for n in range(10)]}),
    ],
)
def test_mqtt_clients(tmp_path, name, options):
    with Broker(tmp_path) as broker:
        pool.retain(broker, ["first"])

        def add(numbers):
            clients = pool.connect_devices(broker, [f"device-{n:05}" for n in numbers], **options)
            assert len(clients) == len(numbers)
            return clients

        check(name, [broker], add, 3_400, sockets=1)


def test_subscribers_that_have_had_messages(tmp_path):
    with Broker(tmp_path) as broker:
        server = Client(broker.mqtt_port, "server")

        def add(numbers):
            names = [f"device-{n:05}" for n in numbers]
            clients = pool.connect_devices(broker, names, clean=False)
            for name, client in clients.items():
                for _ in range(3):
                    server.publish(f"cmd/{name}", "x" * 200, 1, 1)
                    server.expect(PUBACK, 1)
                assert [client.message() for _ in range(3)]
            return clients

        check("subscriber with messages", [broker], add, sockets=1)


def test_topic_aliases(tmp_path):
    with Broker(tmp_path) as broker:

        def add(numbers):
            clients = [Client5(broker.mqtt_port, f"device-{n:05}") for n in numbers]
            for client, alias in itertools.product(clients, range(1, 17)):
                client.publish(f"plant/{alias}/".ljust(200, "x"), "1", topic_alias=alias)
            for client in clients:
                client.ping()
                assert client.receive()[0] == PINGRESP
            return clients

        check("publisher with aliases", [broker], add, sockets=1)


def test_subscribers_of_their_own_partitions(tmp_path):
    with Broker(tmp_path, SITE) as broker:
        fill_topics(broker, range(1_000))

        def add(numbers):
            return pool.connect_devices(broker, [f"{n:05}" for n in numbers], ["plant/{}/cmd"])

        check("subscriber with a partition", [broker], add, 500, sockets=1)


def test_further_partitions_of_subscribers(tmp_path):
    partitions = 1_000
    with Broker(tmp_path, {"mqtt.publish.rules": ["t -> t/{key}"]}) as broker:
        pool.create_topics(broker, ["t"], partitions)

        def add(numbers):
            clients = [subscribed(broker, f"reader-{n}") for n in numbers[::partitions]]
            produce(broker, "t", range(partitions), 10)
            assert all(client.message() for client in clients)
            return clients

        check("further partition of a subscriber", [broker], add, 20 * partitions)


def test_tls_clients(tmp_path):
    with Site(tmp_path, {"max.connections.per.user": 10_000}) as site:

        def add(numbers):
            return [SecureMqtt(site, "root", f"c{n}", certified=True) for n in numbers]

        check("TLS publisher", [site], add, 1_000, sockets=1)


@pytest.mark.parametrize(("side", "sockets"), [("home", 1), ("relay", 2)])
def test_relayed_clients(tmp_path, side, sockets):
    with Cluster(tmp_path) as cluster:
        pool.retain(cluster.nodes[0], ["first"])
        home = cluster.leader("__mqtt_sessions")
        relay = cluster.others(home)[0]

        def add(numbers):
            return pool.connect_devices(relay, [f"device-{n:05}" for n in numbers], [])

        check(f"client at its {side}", [home if side == "home" else relay], add, 300, sockets)


def test_offline_sessions(tmp_path):
    with Broker(tmp_path) as broker:
        pool.retain(broker, ["first"])

        def add(numbers):
            for first in numbers[::200]:
                names = [f"device-{number:05}" for number in range(first, first + 200)]
                pool.close_all(pool.connect_devices(broker, names, clean=False).values())
            wait_until(lambda: broker.metrics().total("sluice_mqtt_connections") == 0, "the ends")

        check("offline session", [broker], add, 3_000)


def test_kafka_connections(tmp_path):
    with Broker(tmp_path, {"max.connections": 2 * COUNT + 100}) as broker:
        check("Kafka", [broker], lambda ns: pool.connect_programs(broker, len(ns)), sockets=1)


def test_http_connections(tmp_path):
    address, request = ("127.0.0.1", free_port()), b"GET /topics HTTP/1.1\r\nHost: x\r\n\r\n"
    settings = {"http.listen": f"{address[0]}:{address[1]}", "http.connections.max": 2_100}
    with Broker(tmp_path, settings) as broker:
        check("HTTP", [broker], lambda ns: pool.connect_raw(address, len(ns), request), 1_000, 1)


def test_retained_topics(tmp_path):
    with Broker(tmp_path) as broker:

        def add(numbers):
            topics = [f"state/{number:06}/".ljust(120, "x") for number in numbers]
            assert pool.retain(broker, topics) == len(topics)

        check("retained topic", [broker], add, 30_000)


def test_desired_values(tmp_path):
    with Broker(tmp_path, SITE) as broker:
        broker.cli("topic", "create", TOPIC, "-c", "cleanup.policy=compact")

        def add(numbers):
            table = {f"device-{n // 20:06}/limit{n % 20:02}": b'{"value":1}' for n in numbers}
            write_table(broker, table, 500)
            last = max(table)
            panel = pool.connect_devices(broker, ["panel"], [f"setpoint/{last}"])["panel"]
            assert panel.message()
            panel.close()

        check("desired value", [broker], add, 60_000)


def wait_for_charge(broker, kind, bytes_min):
    """Some tables are charged every few seconds."""
    wait_until(lambda: pool.used(broker, kind=kind) >= bytes_min, f"the charge for {kind}")


@pytest.mark.parametrize(
    ("topic_count", "partition_count", "count"), [(1, 1, 4_000), (1, 200, 300), (200, 1, 100)]
)
def test_offsets(tmp_path, topic_count, partition_count, count):
    with Broker(tmp_path, {"memory": "400M"}) as broker:
        topics = [f"topic-{number:04}" for number in range(topic_count)]
        pool.create_topics(broker, topics, partition_count)

        def add(numbers):
            groups = [f"group-{number:05}" for number in numbers]
            assert set(tables.commit(broker, groups, topics, partition_count)) == {0}

        name = f"group of {topic_count} x {partition_count} offsets"
        check(name, [broker], add, count, buffer_bytes=WRITE_BACK_BYTES)


def test_group_members(tmp_path):
    with Broker(tmp_path) as broker:

        def add(numbers):
            assert set(tables.join(broker, [f"group-{number:05}" for number in numbers])) == {0}

        check("group with a member", [broker], add, 1_200)


def test_producers(tmp_path):
    with Broker(tmp_path) as broker:
        pool.create_topics(broker, ["t"])

        def add(numbers):
            tables.produce_idempotently(broker, "t", numbers)
            wait_for_charge(broker, "producers", 390 * numbers.stop)

        check("producer", [broker], add, 7_000)


def test_transactional_ids(tmp_path):
    with Broker(tmp_path) as broker:

        def add(numbers):
            ids = [f"{number * 7919 % 100_003}".ljust(300, "x") for number in numbers]
            assert set(tables.init_transactional(broker, ids)) == {0}
            counted_bytes = broker.metrics().total("sluice_transactional_ids_bytes")
            wait_for_charge(broker, "transactional_ids", counted_bytes * 1.24)

        check("transactional id", [broker], add, 4_000)


def test_schemas(tmp_path):
    broker = Broker(tmp_path, {"memory": "1G"})
    schemas = registry.listen(broker)
    with broker:

        def add(numbers):
            for number in numbers:
                fields = (f"field{number}_{index}" for index in range(1_000))
                schemas.register(f"subject-{number}", registry.avro(*fields))

        check("schema", [broker], add, 150, buffer_bytes=WRITE_BACK_BYTES)
