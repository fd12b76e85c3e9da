"""Everything that stays shares one pool of memory. A small `memory` keeps these cases short."""

import itertools
import selectors
import socket
import time

import pytest

from support import Broker, free_port, pool, run_sluice, wait_until
from support.cluster import Cluster
from support.desired_state import TOPIC, write_table
from support.forwarding import LimitedBroker, bridge_table
from support.mqtt5_client import Client5
from support.mqtt_client import CONNACK, PINGRESP, PUBACK, Client, connect_packet
from support.orders import Operator
from support.readers import mirror_table
from support.secure import MOSQUITTO_HASHES, secret_file
from support.transforms import deploy_builtin, read, texts

SMALL = {"memory": "48Mi", "mqtt.rules": ["plant/+/# -> device.{1}"]}


@pytest.fixture(autouse=True)
def _many_files():
    with pool.many_files():
        yield


def fill_with_partitions(broker):
    """Returns the topics, of which the first is the largest. Each name ends with its size."""
    created = []
    for count in (2048, 256, 16, 1):
        while added := pool.create_topics(broker, [f"wide{len(created)}.{count}"], count):
            created += added
    return created


def names(count, prefix="sensor"):
    return [f"{prefix}-{number}" for number in range(count)]


def wait_for_no_clients(broker):
    wait_until(lambda: broker.metrics().total("sluice_mqtt_connections") == 0, "the clients' ends")


@pytest.mark.default
def test_a_full_pool_refuses_newcomers_and_serves_known_sensors(tmp_path):
    with Broker(tmp_path, SMALL) as broker:
        sensors = pool.connect_devices(broker, names(400), clean=False)
        assert len(sensors) == 400
        pool.close_all(sensors.values())
        wait_for_no_clients(broker)
        largest, *_ = fill_with_partitions(broker)
        assert 0 < pool.retain(broker, [f"{n}/".ljust(500, "x") for n in range(600)]) < 600
        detail = pool.finding(broker)
        assert "memory is full" in detail and "MB for partitions, " in detail, detail

        sensors = pool.connect_devices(broker, names(400), clean=False)
        assert len(sensors) == 400
        newcomers = pool.connect_devices(broker, names(200, "new"))
        assert len(newcomers) < 200
        # The reading has no topic of its own, and is stored all the same.
        sensors["sensor-0"].publish("plant/a/t", "21.5", 1, 1)
        sensors["sensor-0"].expect(PUBACK, 1)
        assert texts(read(broker, "mqtt"))[-1] == "21.5"

        broker.cli("topic", "alter", largest, "-c", "retention.ms=3600000")
        broker.cli("topic", "delete", largest)
        wait_until(lambda: "full" not in pool.finding(broker), "the memory of the partitions")
        assert len(pool.connect_devices(broker, names(200, "later"))) == 200
        assert "full" not in pool.finding(broker)


def test_the_memory_of_sensors_is_kept_across_a_restart(tmp_path):
    with Broker(tmp_path, SMALL) as broker:
        sensors = pool.connect_devices(broker, names(1_500))
        kept_free = pool.free(broker)

        catalog = broker.data_dir / "sluice.catalog"
        wait_until(lambda: b"\x06memory" in catalog.read_bytes(), "the record")
        broker.kill()
        pool.close_all(sensors.values())
        broker.start()
        assert pool.free(broker) <= kept_free
        fill_with_partitions(broker)
        assert "in reserve" in pool.finding(broker)
        assert len(pool.connect_devices(broker, names(1_500))) == 1_500
        broker.kill()
        broker.settings["mqtt.connections.max"] = 500
        broker.start()
        assert pool.free(broker) > 9_000_000


def test_the_cache_of_offline_sessions_leaves_the_pool_to_others(tmp_path):
    with Broker(tmp_path, SMALL) as broker:
        sessions = pool.connect_devices(broker, names(300), ["plant/+/t"], clean=False)
        pool.close_all(sessions.values())
        wait_for_no_clients(broker)
        topics = [f"device.{number}" for number in range(200)]
        assert pool.create_topics(broker, topics) == topics
        assert pool.used(broker, kind="sessions") < 3_000_000


def test_the_owner_gets_in_when_programs_have_filled_the_pool(tmp_path):
    passwords = secret_file(tmp_path / "passwords", f"ada:{MOSQUITTO_HASHES['pbkdf2']}")
    with Broker(tmp_path, SMALL | {"mqtt.password.file": str(passwords)}) as broker:
        largest, *_ = fill_with_partitions(broker)
        programs = pool.connect_programs(broker, 200)
        assert 16 <= len(programs) < 200
        variables = {
            "SLUICE_DATA_DIR": str(broker.data_dir),
            "SLUICE_KAFKA_LISTEN": broker.bootstrap,
        }
        run_sluice("topic", "delete", largest, "-b", broker.bootstrap, variables=variables)
        assert pool.connect_programs(broker, 1)


@pytest.mark.default
def test_a_program_that_leaks_connections_leaves_the_pool_to_sensors_and_topics(tmp_path):
    passwords = secret_file(tmp_path / "passwords", f"ada:{MOSQUITTO_HASHES['pbkdf2']}")
    settings = SMALL | {"mqtt.password.file": str(passwords), "mqtt.anonymous": True}
    with Broker(tmp_path, settings) as broker:
        leaked = pool.connect_programs(broker, 3000)
        assert 800 <= len(leaked) < 3000
        assert len(pool.connect_devices(broker, names(500))) == 500
        variables = {
            "SLUICE_DATA_DIR": str(broker.data_dir),
            "SLUICE_KAFKA_LISTEN": broker.bootstrap,
        }
        run_sluice("topic", "create", "new", "-p", 100, "-b", broker.bootstrap, variables=variables)


def test_desired_values_that_did_not_fit_are_served_once_they_do(tmp_path):
    rules = {"mqtt.publish.rules": [f"{TOPIC} -> setpoint/{{key}} retain=true"]}
    with Broker(tmp_path, SMALL | rules) as broker:
        broker.cli("topic", "create", TOPIC, "-c", "cleanup.policy=compact")
        largest, *_ = fill_with_partitions(broker)
        write_table(broker, {f"key-{number}": b"1" for number in range(5_000)}, 500)
        limit = {"limit": "mqtt_desired"}
        wait_until(
            lambda: broker.metrics().total("sluice_limit_reached_total", **limit), "a refusal"
        )
        broker.cli("topic", "delete", largest)
        panel = pool.connect_devices(broker, ["panel"], ["setpoint/key-4999"])["panel"]
        assert panel.message()[1] == b"1"


@pytest.mark.default
def test_a_site_that_does_not_fit_forwards_the_urgent_topics(tmp_path):
    with Broker(tmp_path / "centre") as centre, Broker(tmp_path / "gateway", SMALL) as gateway:
        pool.create_topics(gateway, ["bulk"], 5_000)
        pool.create_topics(gateway, ["device.alarm"])
        with pool.Connection(gateway.bootstrap) as connection:
            connection.produce("bulk", 4_999, pool.batch([pool.Record(None, b"last", 1)]))
        gateway.kill()
        gateway.tables = (
            f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\nlinger.ms = 0\n'
            'topics = ["device.alarm", "bulk"]\nsite = "plant"\ntarget = "{topic}"\n'
            '[[transform]]\nname = "private"\nbuiltin = "redact"\non = "mirror"\nmirror = "hq"\n'
            'input.topic = "device.alarm"\nvar.FIELDS = "name"\n'
        )
        gateway.start()
        sensor = Client(gateway.mqtt_port, "sensor", clean=False)
        sensor.publish("plant/alarm/fire", '{"name":"ada"}', 1, 1)
        sensor.expect(PUBACK, 1)
        forwarded = "sluice_mirror_records_total"
        wait_until(lambda: forwarded in str(gateway.metrics().samples), "the mirror to start")
        wait_until(lambda: gateway.metrics().total(forwarded) == 1, "the alarm")
        assert texts(read(centre, "device.alarm")) == ['{"name":null}']
        detail = pool.finding(gateway)
        assert "mirror hq does not forward" in detail and "partitions of bulk;" in detail, detail
        assert gateway.metrics().total("sluice_mirror_lag_records") == 1
        assert not pool.create_topics(gateway, ["more"])
        gateway.cli("topic", "delete", "bulk")
        wait_until(lambda: "does not fit" not in pool.finding(gateway), "the site to fit")


def test_partitions_that_were_left_out_follow_when_they_fit(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path, SMALL) as gateway:
        assert pool.create_topics(gateway, ["ballast"], 5_000)
        assert pool.create_topics(gateway, ["device.a"], 2_500)
        pool.produce_to_all(gateway, ["device.a"], 2_500)
        gateway.kill()
        gateway.tables = bridge_table(cloud.port) + bridge_table(free_port(), name="second")
        gateway.start()
        wait_until(lambda: cloud.arrivals, "the first partitions")
        assert "does not forward" in pool.finding(gateway) and len(cloud.arrivals) < 2_500
        gateway.cli("topic", "delete", "ballast")
        wait_until(lambda: len(cloud.arrivals) == 2_500, "the other partitions")


def test_a_new_partition_pays_for_its_readers(tmp_path):
    counts = []
    for tables in ("", mirror_table(topic="*")):
        with Broker(tmp_path / str(len(tables)), SMALL, tables) as broker:
            counts.append(sum(int(name.split(".")[1]) for name in fill_with_partitions(broker)))
            assert "does not forward" not in pool.finding(broker)
    assert counts[1] < counts[0] / 2


def test_a_transform_is_refused_until_the_pool_has_its_memory(tmp_path):
    flags = "-i raw --on ingest --var DEADBAND=1 --memory 4Mi"
    with Broker(tmp_path, SMALL) as broker:
        pool.create_topics(broker, ["raw"])
        largest, *_ = fill_with_partitions(broker)
        refused = deploy_builtin(broker, "t", "deadband", flags, check=False).stderr
        assert "MB for partitions" in refused and "raise `memory`" in refused, refused
        broker.cli("topic", "delete", largest)
        deploy_builtin(broker, "t", "deadband", flags)
        wait_until(lambda: pool.used(broker, kind="transforms") == 4 << 20, "the reservation")
        broker.cli("transform", "delete", "t")
        wait_until(lambda: pool.used(broker, kind="transforms") == 0, "its end")


def small_subscriber(broker, name):
    """It has the receive buffer and the segment size of a microcontroller."""
    client = Client.__new__(Client)
    client.socket, client.buffer = socket.socket(), b""
    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
    client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
    client.socket.connect((broker.host, broker.mqtt_port))
    client.send(connect_packet(name, keep_alive=0))
    assert client.receive()[0] == CONNACK and client.subscribe(1, ("news", 0)) == [0]
    return client


def test_only_sockets_with_unsent_bytes_are_charged_a_page(tmp_path):
    with Broker(tmp_path, SMALL) as broker:
        devices = [small_subscriber(broker, name) for name in names(600)]
        assert pool.used(broker, kind="unsent") == 0
        publisher = Client5(broker.mqtt_port, "publisher")
        for number in range(1, 3):
            publisher.publish("news", bytes(8_000), 1, number)
            publisher.expect(PUBACK, number)
        wait_until(lambda: pool.used(broker, kind="unsent") >= 300 * 4096, "the charge")
        publisher.ping()
        assert publisher.receive()[0] == PINGRESP
        for _, device in itertools.product(range(2), devices):
            assert len(device.message()[1]) == 8_000
        wait_until(lambda: pool.used(broker, kind="unsent") == 0, "the pages to return")


def test_stalled_sockets_get_no_more_pages_than_a_full_pool_has(tmp_path):
    with Broker(tmp_path, SMALL) as broker:
        devices = [small_subscriber(broker, name) for name in names(1_500)]
        healthy = pool.connect_devices(broker, ["healthy"], ["news"])["healthy"]
        publisher = Client5(broker.mqtt_port, "publisher")
        fill_with_partitions(broker)
        publisher.publish("news", bytes(8_000), 1, 1)
        publisher.expect(PUBACK, 1)
        wait_until(lambda: pool.used(broker, kind="unsent") > 0, "the charge")
        # Each check of the sockets could grant further pages, and so could each client's timer.
        time.sleep(12)
        assert pool.used(broker) < broker.metrics().total("sluice_memory_pool_bytes") + 1_000_000
        healthy.ping()
        assert len(healthy.message()[1]) == 8_000
        with selectors.DefaultSelector() as waiting:
            for device in devices:
                waiting.register(device.socket, selectors.EVENT_READ, device)
            while waiting.get_map():
                ready = waiting.select(60)
                assert ready, f"{len(waiting.get_map())} devices get no page"
                for key, _ in ready:
                    assert len(key.data.message()[1]) == 8_000
                    waiting.unregister(key.fileobj)


def test_devices_that_do_not_acknowledge_leave_a_collector_its_window(tmp_path):
    with Broker(tmp_path, SMALL) as broker:
        devices = pool.connect_devices(broker, names(1_500), ["all"])
        collector = pool.connect_devices(broker, ["collector"], ["readings"])["collector"]
        server = Client(broker.mqtt_port, "server")
        fill_with_partitions(broker)
        wait_until(lambda: broker.metrics().total("sluice_memory_tight") == 1, "tight memory")
        for number, topic in enumerate(["all"] * 5 + ["readings"] * 19, 1):
            server.publish(topic, "x", 1, number)
            server.expect(PUBACK, number)
            if number == 5:
                assert all(d.message(acknowledge=False) for d in [*devices.values()] * 3)
        assert all(collector.message() for _ in range(4))
        assert all(collector.message(acknowledge=False) for _ in range(15))


@pytest.mark.default
def test_a_burst_to_all_devices_of_a_full_site_arrives_in_order(tmp_path):
    """They outnumber the pages of the pool, and the turns for subscribing and disconnecting."""
    commands = [str(number).encode() for number in range(30)]
    with Broker(tmp_path, SMALL) as broker:
        devices = pool.connect_devices(broker, names(700), ["all"], 700, clean=False)
        assert len(devices) == 700
        server = Client(broker.mqtt_port, "server")
        fill_with_partitions(broker)
        for number, command in enumerate(commands, 1):
            server.publish("all", command, 1, number)
            server.expect(PUBACK, number)
        absent = names(700)[::2]
        pool.close_all(devices.pop(name) for name in absent)
        for device in devices.values():
            assert [device.message()[1] for _ in commands] == commands
        wait_until(lambda: broker.metrics().total("sluice_mqtt_connections") == 351, "the ends")
        returned = pool.connect_devices(broker, absent, [], 700, clean=False)
        for name in absent:
            assert [returned[name].message()[1] for _ in commands] == commands


def test_a_site_that_does_not_fit_takes_an_order_and_sends_its_status(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        operator = Operator(tmp_path, centre)
        settings = operator.node_settings() | SMALL
        tables = operator.mirror("north", topics=["alarms"])
        with Broker(tmp_path / "north", SMALL) as gateway:
            assert pool.create_topics(gateway, ["raw"], 5_000)
            gateway.kill()
            gateway.settings |= settings
            gateway.tables = operator.mirror("north")
            gateway.start()
            assert "does not forward" in pool.finding(gateway)
            wait_until(lambda: "does not fit" in str(operator.status()), "the status")
            state, details = operator.apply("north", tables)
            assert state == "applied", details
            wait_until(lambda: "does not fit" not in pool.finding(gateway), "the site to fit")


def test_each_node_keeps_the_memory_of_the_mqtt_home(tmp_path):
    with Cluster(tmp_path, settings={"memory": "64M"}) as cluster:
        first = cluster.nodes[0]
        topics = [f"{number}/".ljust(500, "x") for number in range(15_000)]
        assert pool.retain(first, topics) == len(topics)
        home = cluster.leader("__mqtt_sessions")
        others = cluster.others(home)
        size = home.metrics().total("sluice_memory_pool_bytes")
        left = size - pool.used(home, kind="retained")
        wait_until(lambda: all(pool.free(node) < left for node in others), "the reserves")
        programs = [pool.connect_programs(node, 4_500) for node in others]
        assert all(len(accepted) < 4_500 for accepted in programs)
        home.kill()

        def retained_count():
            return sum(node.metrics().total("sluice_mqtt_retained_messages") for node in others)

        wait_until(lambda: retained_count() == len(topics), "the next home")
        assert not any("does not fit" in pool.finding(node) for node in others)


@pytest.mark.parametrize("replicas", [pytest.param(3, marks=pytest.mark.default), 1])
def test_a_bridge_follows_partitions_that_other_nodes_lead(make_cluster, replicas):
    with LimitedBroker() as cloud:
        cluster = make_cluster(
            settings={"mqtt.rules": SMALL["mqtt.rules"], "shards": 2}, start=False
        )
        for node in cluster.nodes:
            node.tables = bridge_table(cloud.port)
        cluster.start()
        topics = [f"device.{number}" for number in range(6)]
        assert pool.create_topics(cluster.nodes[0], topics, replicas=replicas) == topics
        sensor = Client(cluster.nodes[0].mqtt_port, "sensor")
        # The poll of all partitions would find these too, but only one in 20 seconds.
        for number in range(1, 25):
            sensor.publish(f"plant/{number % 6}/t", str(number), 1, number)
            sensor.expect(PUBACK, number)
            wait_until(lambda count=number: len(cloud.first_copies()) == count, "the message")
