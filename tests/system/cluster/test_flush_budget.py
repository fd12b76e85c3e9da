"""On flash, steady traffic shares its flushes, and nobody who waits is slowed down."""

import select
import socket
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer

from support import Broker, http_ingest, registry, sensors, wait_until
from support.cluster import Cluster
from support.kafka import Connection, Record, batch
from support.mqtt_client import Client
from support.sensors import TOPIC, Sensors, SleepingSensors

FLASH = {"storage.flash": "on", **sensors.SETTINGS}
PUBACK, PUBREC, PUBCOMP = 4, 5, 7


@pytest.fixture(scope="module", params=[1, 3])
def site(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("site")
    cluster = Cluster(directory, request.param, FLASH)
    with Broker(directory / "centre") as centre:
        for node in cluster.nodes:
            node.tables = sensors.mirror_table(centre)
            node.seeds = node.seeds if request.param > 1 else []
            http_ingest.listen(node)
        with cluster:
            cluster.create_topic(TOPIC, 3, request.param)
            cluster.ports = [node.mqtt_port for node in cluster.nodes]
            yield cluster


def commits(broker, kind="commits"):
    return broker.metrics().total(f"sluice_storage_journal_{kind}_total")


def flush_rate(site, work):
    started, before = time.monotonic(), {node: commits(node) for node in site.nodes}
    work()
    return max(commits(node) - count for node, count in before.items()) / (
        time.monotonic() - started
    )


def publish(client, payload="1", qos=1, retain=False):
    client.publish("site/a", payload, qos, 1, retain=retain)
    client.expect(PUBACK if qos == 1 else PUBREC, 1)
    if qos == 2:
        client.release(1)
        client.expect(PUBCOMP, 1)


@pytest.mark.timed
@pytest.mark.parametrize(("qos", "retain"), [(1, False), (0, False), (1, True), (2, False)])
def test_steady_readings_share_flushes_and_delays_do_not_add_up(site, qos, retain):
    with Sensors(site.ports, qos, retain) as load:
        time.sleep(2)
        load.latencies.clear()
        assert flush_rate(site, lambda: time.sleep(4)) <= 15
    if qos == 1:
        assert statistics.quantiles(load.latencies, n=10)[-1] < 0.13


@pytest.mark.timed
def test_a_streaming_kafka_producer_shares_flushes(site):
    producer = Producer({"bootstrap.servers": site.bootstrap, "linger.ms": 0})

    def stream():
        for _ in range(300):
            producer.produce(TOPIC, b"1", partition=0)
            time.sleep(0.01)

    stream()
    assert flush_rate(site, stream) <= 15
    assert producer.flush(30) == 0


@pytest.mark.timed
@pytest.mark.parametrize("node", [0, -1])
def test_a_publisher_with_the_window_of_paho_java_sends_200_messages_a_second(site, node):
    client = Client(site.ports[node])
    client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 0)
    publish(client)
    sent_count = acknowledged_bytes = 0
    for _ in range(1000):
        time.sleep(0.005)
        if select.select([client.socket], [], [], 0)[0]:
            acknowledged_bytes += len(client.read())
        if sent_count - acknowledged_bytes // 4 < 10:
            sent_count += 1
            client.publish("site/a", "1", 1, sent_count)
    assert sent_count >= 970


@pytest.mark.timed
def test_that_window_also_carries_qos_2_in_a_persistent_session(site):
    client = Client(site.ports[0], "exact", clean=False)
    client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 0)
    publish(client, qos=2)
    sent_count = completed_count = 0
    for _ in range(500):
        due = time.monotonic() + 0.01
        while client.buffer or is_readable(client, max(0, due - time.monotonic())):
            kind, _, body = client.receive()
            if kind == PUBREC:
                client.release(int.from_bytes(body[:2]))
            else:
                completed_count += 1
        if sent_count - completed_count < 10:
            sent_count += 1
            client.publish("site/a", "1", 2, sent_count)
    assert sent_count >= 450


def is_readable(client, seconds):
    return select.select([client.socket], [], [], seconds)[0]


@pytest.mark.timed
def test_a_consumer_that_commits_each_record_shares_flushes(site):
    consumer = Consumer({"bootstrap.servers": site.bootstrap, "group.id": "g"})
    consumer.subscribe([TOPIC])

    def consume():
        for _ in range(150):
            consumer.commit(consumer.poll(30), asynchronous=True)

    with Sensors(site.ports, 1, count=50):
        consume()
        assert flush_rate(site, consume) <= 25
    consumer.close()


def visit(node, number):
    will = ("site/gone", b"1", 1, False)
    client = Client(node.mqtt_port, f"sleeper-{number}", clean=False, will=will)
    publish(client)
    client.disconnect()


@pytest.mark.timed
def test_sleeping_devices_without_a_session_share_flushes_at_one_address(site):
    def run(number):
        time.sleep(number / 50)
        for _ in range(10):
            client = Client(site.nodes[0].mqtt_port)
            publish(client)
            client.disconnect()
            time.sleep(1 + number / 500)

    with ThreadPoolExecutor(50) as pool:
        runs = pool.map(run, range(50))
        time.sleep(2)
        assert flush_rate(site, lambda: list(runs)) <= 20


@pytest.mark.timed
def test_devices_that_connect_for_each_reading_share_flushes(site):
    def wake(number):
        time.sleep(number / 30)
        visit(site.nodes[0], number)

    with ThreadPoolExecutor(150) as pool:
        visits = pool.map(wake, range(150))
        time.sleep(2)
        # Each on its own would take five.
        assert flush_rate(site, lambda: list(visits)) <= 30


def waiting_writer(site, kind):
    node, path = site.nodes[-1], f"/topics/{TOPIC}"
    if kind.startswith("qos"):
        client = Client(node.mqtt_port, kind, clean=False)
        return lambda _: publish(client, qos=int(kind[3]), retain="retained" in kind)
    if kind == "pool":
        pool = [Client(node.mqtt_port, f"pool-{number}") for number in range(10)]
        return lambda number: publish(pool[number % 10])
    if kind == "mqtt-reconnecting":
        return lambda _: visit(node, 0)
    if kind == "http-reconnecting":
        return lambda _: stored(http_ingest.Http(http_ingest.listen(node)).post(path, "1"))
    if kind.startswith("http"):
        client = http_ingest.Http(http_ingest.listen(node))
        header = "Idempotency-Key" if kind == "http-key" else "X-Number"
        return lambda number: stored(client.post(path, "1", {header: f"device:{number}"}))
    settings = {"transactional.id": "t"} if kind == "transaction" else {}
    producer = Producer({"bootstrap.servers": site.bootstrap, **settings})
    if settings:
        producer.init_transactions()

    def write(number):
        if settings:
            producer.begin_transaction()
        producer.produce(TOPIC, b"1", partition=0 if kind == "kafka" else number % 3)
        assert producer.flush(30) == 0
        if settings:
            producer.commit_transaction()

    return write


def stored(reply):
    assert reply.status == 200, reply


@pytest.mark.timed
@pytest.mark.parametrize(
    "kind",
    [
        "qos1",
        "qos1-retained",
        "qos2",
        "pool",
        "mqtt-reconnecting",
        "http",
        "http-key",
        "http-reconnecting",
        "kafka",
        "transaction",
    ],
)
def test_a_waiting_producer_is_not_throttled_beside_steady_traffic(site, kind):
    # A pool has to stand out from the other writes of its address, which the sensors share here.
    with Sensors(site.ports, 1, count=20 if kind == "pool" else 100):
        write, times = waiting_writer(site, kind), []
        time.sleep(1.2)
        before = commits(site.nodes[0], "prompt_commits")
        for number in range(1, 101):
            started = time.monotonic()
            write(number)
            times.append(time.monotonic() - started)
    print(kind, [round(one * 1000) for one in times])
    # With the budget, each would take 90 ms.
    assert sum(one > 0.07 for one in times) <= 10
    assert commits(site.nodes[0], "prompt_commits") - before > 40


@pytest.mark.timed
def test_a_waiting_producer_that_changes_partitions_is_served_within_ten_seconds(site):
    """Each leader judges the producer separately, so the first seconds may be slow."""
    with Sensors(site.ports, 1):
        write = waiting_writer(site, "kafka-partitions")
        time.sleep(1.2)
        deadline = time.monotonic() + 10
        is_held = []
        while len(is_held) < 100 or sum(is_held[-100:]) > 10:
            started = time.monotonic()
            assert started < deadline, is_held
            write(len(is_held))
            is_held.append(time.monotonic() - started > 0.07)


@pytest.mark.timed
def test_sensors_that_sleep_after_each_acknowledgement_share_flushes(site):
    sensors = SleepingSensors(site.ports, 1, count=20)
    sensors.sleep_seconds = 0.2
    with sensors:
        time.sleep(5)
        before = commits(site.nodes[0], "prompt_commits")
        time.sleep(10)
        assert commits(site.nodes[0], "prompt_commits") - before <= 30
    assert sensors.sent > 800


REDACTION = f"""[[transform]]
name = "redact"
builtin = "redact"
input.topic = "{TOPIC}"
var.FIELDS = "secret"
"""


@pytest.mark.parametrize("check", ["schema", "transform"])
def test_a_retained_reading_that_is_checked_takes_one_flush(tmp_path, check):
    broker = Broker(tmp_path, FLASH, REDACTION + 'on = "ingest"\n' if check == "transform" else "")
    schemas = registry.listen(broker)
    with broker:
        if check == "schema":
            schemas.register("r", {"schemaType": "JSON", "schema": '{"required": ["n"]}'})
            broker.cli("topic", "create", TOPIC, "-c", "sluice.value.schema.subject=r")
        client = Client(broker.mqtt_port, "device")
        publish(client, '{"n":0}', retain=True)
        before = commits(broker)
        for number in range(20):
            publish(client, f'{{"n":{number},"secret":"hidden"}}', retain=True)
        assert 20 <= commits(broker) - before < 30
        if check == "schema":
            publish(client, "{}", retain=True)
        broker.kill()
        broker.start()
        value = retained_value(broker)
        assert b"19" in value and (b"hidden" in value) == (check == "schema")


@pytest.mark.default
def test_a_retained_reading_takes_one_flush_and_survives_a_crash(tmp_path):
    with Broker(tmp_path, FLASH) as broker:
        client = Client(broker.mqtt_port, "device")
        publish(client, retain=True)
        before = commits(broker)
        for number in range(20):
            publish(client, str(number), retain=True)
        assert 20 <= commits(broker) - before < 30
        broker.kill()
        broker.start()
        assert retained_value(broker) == b"19"


def retained_value(broker):
    subscriber = Client(broker.mqtt_port, "reader")
    subscriber.subscribe(1, ("site/a", 0))
    return subscriber.message()[1]


@pytest.mark.parametrize("live", ["false", "true"])
def test_a_refused_reading_is_retained_only_if_it_was_delivered(tmp_path, live):
    with Cluster(tmp_path, 3, FLASH | {"mqtt.live.delivery": live}) as cluster:
        cluster.create_topic(TOPIC, 1, 3, {"min.insync.replicas": 3})
        home = cluster.nodes[0]
        # Too large for the cache, so the correction has to read it.
        publish(Client(home.mqtt_port, "device"), "x" * 2000, retain=True)
        cluster.nodes[2].stop()
        cluster.wait_for_partitions(TOPIC, lambda one: len(one.in_sync) == 2, "two replicas")
        client = Client(home.mqtt_port, "device")
        client.publish("site/a", "refused", 1, 1, retain=True)
        assert not client.ends(30)
        if live == "true":
            assert retained_value(home) == b"refused"
            return
        assert retained_value(home) == b"x" * 2000
        values = [one.value for one in cluster.read("__mqtt_retained")]
        assert values == [b"x" * 2000, b"refused", b"x" * 2000]


@pytest.mark.timed
def test_positions_and_progress_share_the_flushes_of_sparse_readings(tmp_path):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "edge", FLASH, sensors.mirror_table(centre)) as edge,
    ):
        device, reader = Client(edge.mqtt_port, "device"), Client(edge.mqtt_port, "r", clean=False)
        reader.subscribe(1, ("site/#", 1))
        counts = []
        for _ in range(13):
            publish(device, retain=True)
            reader.message()
            counts.append(commits(edge))
            time.sleep(0.9)
        assert counts[-1] - counts[4] <= 9, counts
        wait_until(lambda: sensors.mirrored(centre) == 13, "all readings at the centre")


def reader_table(kind, centre):
    address = f'address = "mqtt://{centre.host}:{centre.mqtt_port}"\n'
    return {
        "session": "",
        "bridge": f'[[mqtt.bridge]]\nname = "hq"\n{address}forward = ["site/#"]\n',
        "mirror": sensors.mirror_table(centre),
        "transform": REDACTION + 'output.topics = ["clean"]\n',
    }[kind]


def lag(broker):
    return broker.metrics().total("sluice_reader_lag_records")


# A mirror's intent and a transform's output need a flush of their own.
@pytest.mark.timed
@pytest.mark.parametrize(
    ("kind", "flushes"), [("session", 1), ("bridge", 1), ("mirror", 2), ("transform", 2)]
)
def test_a_position_takes_no_flush_between_rare_readings(tmp_path, kind, flushes):
    with (
        Broker(tmp_path / "centre", sensors.SETTINGS) as centre,
        Broker(tmp_path / "edge", FLASH, reader_table(kind, centre)) as edge,
    ):
        device, reader = Client(edge.mqtt_port, "device"), Client(edge.mqtt_port, "r", clean=False)
        reader.subscribe(1, ("site/#", 1))
        counts = []
        for _ in range(5):
            before = commits(edge)
            publish(device, "{}")
            reader.message()
            time.sleep(7.5)
            counts.append(commits(edge) - before)
        assert statistics.median_low(counts[1:]) == flushes, counts
        assert kind == "session" or lag(edge) == 0
        # The stop stores the positions, so nothing lags afterwards although the centre is away.
        edge.stop()
        centre.stop()
        edge.start()
        time.sleep(3)
        assert kind == "session" or lag(edge) == 0
        centre.start()
        assert sensors.mirrored(centre) == (5 if kind in ("bridge", "mirror") else 0)


@pytest.mark.timed
def test_a_mirror_drains_its_backlog_as_fast_as_on_other_disks(tmp_path):
    now = int(time.time() * 1000)

    def drain_seconds(flash):
        with (
            Broker(tmp_path / f"centre-{flash}") as centre,
            Broker(tmp_path / flash, {"storage.flash": flash}) as edge,
        ):
            edge.cli("topic", "create", TOPIC)
            with Connection(edge.bootstrap) as producer:
                for _ in range(200):
                    producer.produce(TOPIC, 0, batch([Record(None, bytes(400_000), now)]))
            edge.stop()
            edge.tables = sensors.mirror_table(centre)
            edge.start()
            started = time.monotonic()
            wait_until(lambda: sensors.mirrored(centre) >= 190, "the backlog at the centre")
            return time.monotonic() - started

    assert drain_seconds("on") < drain_seconds("off") * 1.5 + 1
