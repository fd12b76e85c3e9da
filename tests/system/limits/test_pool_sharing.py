"""One client cannot take the whole pool, and the tables in it refuse only newcomers."""

import itertools
import time

import pytest

from support import Broker, free_port, pool, registry, tables, wait_until
from support.cluster import Cluster
from support.desired_state import TOPIC, write_table
from support.mirror_tables import completed
from support.mqtt5_client import Client5
from support.mqtt_client import PINGRESP, PUBACK, Client, Closed
from support.old_releases import old_binary
from support.secure import LARGE_ARGON2, SecureMqtt, Site, secret_file
from support.transforms import read, texts

SMALL = {"memory": "48Mi", "mqtt.rules": ["plant/+/# -> device.{1}"]}
LONG_FILTERS = [f"cmd/{{}}/{number}/".ljust(900, "x") for number in range(5)]
HTTP_REQUEST = b"GET /topics HTTP/1.1\r\nHost: x\r\n\r\n"
ARGON2_BYTES = 47_104 * 1024
GROUP_MAX_SIZE_REACHED = 81


@pytest.fixture(autouse=True)
def _many_files():
    with pool.many_files():
        yield


def names(count, prefix):
    return [f"{prefix}-{number:05}" for number in range(count)]


def pool_bytes(broker):
    return broker.metrics().total("sluice_memory_pool_bytes")


def listen_http(broker):
    address = ("127.0.0.1", free_port())
    broker.settings["http.listen"] = f"{address[0]}:{address[1]}"
    return address


def served_http_count(address, count):
    """How many of so many sensors that connect at once are served."""
    sensors = pool.connect_raw(address, count, HTTP_REQUEST)
    pool.close_all(sensors)
    return len(sensors)


def import_argon2(site, check=True):
    file = secret_file(site.tls / "passwd", f"technician:{LARGE_ARGON2}")
    return site.cli("user", "import", file, check=check)


def fill_with_retained(broker):
    """Returns a check that the first topic can still be updated."""
    for first in itertools.count(0, 2_000):
        topics = [f"jobs/{number}/".ljust(1_000, "x") for number in range(first, first + 2_000)]
        if pool.retain(broker, topics) < len(topics):
            return lambda: pool.retain(broker, ["jobs/0/".ljust(1_000, "x")], "new") == 1


def fill_with_sessions(broker):
    """Returns a check that the first session resumes, and takes a further subscription."""
    for number in itertools.count():
        ids = names(10, f"random{number}")
        accepted = pool.connect_devices(broker, ids, LONG_FILTERS, clean=False)
        pool.close_all(accepted.values())
        if len(accepted) < len(ids):
            return lambda: pool.connect_devices(broker, names(1, "random0"), ["more"], clean=False)


@pytest.mark.parametrize(
    ("fill", "largest_user"),
    [(fill_with_retained, "retained topics"), (fill_with_sessions, "MQTT sessions")],
)
def test_a_faulty_client_leaves_the_site_its_memory(tmp_path, fill, largest_user):
    broker = Broker(tmp_path, SMALL)
    http = listen_http(broker)
    with broker:
        serves_existing = fill(broker)
        assert pool_bytes(broker) / 10 < pool.free(broker) < pool_bytes(broker) / 7
        assert f"for {largest_user}, its largest user" in broker.log()
        for machine in ("press", "lathe"):
            assert serves_existing()
            assert served_http_count(http, 50) == 50
            sensor = Client(broker.mqtt_port, machine)
            sensor.publish(f"plant/{machine}/t", "21.5", 1, 1)
            sensor.expect(PUBACK, 1)
            assert texts(read(broker, f"device.{machine}")) == ["21.5"]
            refused = broker.cli("topic", "create", "wide", "-p", 2_000, check=False).stderr
            assert f"for {largest_user}, its largest user" in refused
            assert "delete topics" not in (refused + broker.log() + broker.status_text()).lower()
            broker.kill()
            broker.start()


@pytest.mark.parametrize(
    "fills", [(fill_with_retained, fill_with_sessions), (fill_with_sessions, fill_with_retained)]
)
def test_a_client_with_both_faults_leaves_the_site_its_memory(tmp_path, fills):
    broker = Broker(tmp_path, SMALL)
    http = listen_http(broker)
    with broker:
        checks = [fill(broker) for fill in fills]
        assert pool.free(broker) > pool_bytes(broker) / 16
        for topic in ("before-restart", "after-restart"):
            assert all(serves_existing() for serves_existing in checks)
            assert pool.create_topics(broker, [topic])
            assert served_http_count(http, 50) == 50
            broker.kill()
            broker.start()


def test_the_filters_of_offline_sessions_count_as_sessions(tmp_path):
    with Broker(tmp_path, SMALL) as broker:
        devices = pool.connect_devices(broker, names(100, "device"), LONG_FILTERS, clean=False)
        session_bytes = pool.used(broker, kind="sessions")
        pool.close_all(devices.values())
        wait_until(lambda: pool.used(broker, kind="sessions") > session_bytes + 900_000, "the move")
        wait_until(lambda: pool.used(broker, kind="mqtt_clients") < 100_000, "the clients' memory")


@pytest.mark.default
def test_tables_are_charged_as_they_grow_and_after_a_restart(tmp_path):
    broker = Broker(tmp_path, SMALL)
    schemas = registry.listen(broker)
    kinds = {"groups": 200_000, "producers": 100_000, "transactional_ids": 5_000, "schemas": 2_000}

    def are_charged():
        return all(pool.used(broker, kind=kind) > least for kind, least in kinds.items())

    with broker:
        pool.create_topics(broker, ["t"])
        assert not any(pool.used(broker, kind=kind) for kind in [*kinds, "activity"])
        assert set(tables.commit(broker, names(100, "group"), ["t"])) == {0}
        assert set(tables.init_transactional(broker, names(100, "job"))) == {0}
        tables.produce_idempotently(broker, "t", range(300))
        schemas.register("t-value", registry.avro(*(f"field{number}" for number in range(100))))
        pool.close_all(pool.connect_devices(broker, names(100, "sensor"), []).values())
        wait_until(lambda: pool.used(broker, kind="activity") > 10_000, "the clients' table")
        wait_until(are_charged, "the charges")
        broker.kill()
        broker.start()
        wait_until(are_charged, "the charges after the start")
        broker.cli("topic", "delete", "t")
        wait_until(lambda: pool.used(broker, kind="producers") == 0, "the producers' memory")


@pytest.mark.default
def test_groups_beyond_a_full_pool_refuse_only_new_groups(tmp_path):
    with Broker(tmp_path, SMALL) as broker:
        pool.create_topics(broker, ["t"])
        sensors = pool.connect_devices(broker, names(300, "sensor"), clean=False)
        assert tables.commit(broker, ["known"], ["t"]) == [0]
        pool.leave_free(broker, 0)
        codes = tables.join(broker, names(800, "new"))
        assert codes[:300] == [0] * 300 and codes[-1] == GROUP_MAX_SIZE_REACHED
        assert pool.used(broker) < pool_bytes(broker) * 17 / 16
        assert "for partitions, its largest user; group 'new-" in broker.log()
        assert tables.join(broker, ["known"]) == [0]
        assert tables.commit(broker, ["new-without-members"], ["t"]) == [0]
        assert tables.init_transactional(broker, ["job"]) == [0]
        pool.close_all(sensors.values())
        wait_until(lambda: broker.metrics().total("sluice_mqtt_connections") == 0, "the ends")
        assert len(pool.connect_devices(broker, list(sensors), clean=False)) == 300


def test_the_groups_of_a_failed_node_go_on_in_a_full_pool(tmp_path):
    with Cluster(tmp_path, settings={"memory": "64M", "max.connections": 5_000}) as cluster:
        cluster.create_topic("t", 1)
        old = tables.coordinator(cluster.nodes, "billing")
        assert tables.commit(old, ["billing"], ["t"]) == [0]
        others = cluster.others(old)
        programs = [pool.connect_programs(node, 4_500) for node in others]
        for accepted in programs:
            assert len(accepted) < 4_500
            pool.close_all(accepted[-5:])
        old.kill()
        new = tables.coordinator(others, "billing")
        assert tables.commit(new, ["billing"], ["t"]) == [0]
        assert tables.join(new, ["billing"]) == [0]
        assert pool.used(new, kind="groups") > 0


@pytest.mark.parametrize(
    ("group_count", "topic_count", "partition_count"),
    [(200, 1, 225), (24, 1_000, 1), (7_500, 1, 1)],
)
def test_the_documented_offsets_fit(tmp_path, group_count, topic_count, partition_count):
    with Broker(tmp_path) as broker:
        topics = pool.create_topics(broker, names(topic_count, "topic"), partition_count)
        codes = tables.commit(broker, names(group_count, "group"), topics, partition_count)
        assert set(codes) == {0}


def test_the_pool_keeps_one_check_while_a_user_has_an_argon2_hash(tmp_path):
    with Site(tmp_path) as site:
        assert "keeps 48.2 MB" in import_argon2(site).stderr
        assert "48.2 MB for argon2id logins" in pool.finding(site)
        pool.leave_free(site, 0)
        site.kill()
        site.start()
        assert pool.used(site, kind="password_check") == ARGON2_BYTES
        assert SecureMqtt(site, "technician", password="secret").code == 0
        import_argon2(site)
        site.add_user("technician")
        assert pool.used(site, kind="password_check") == 0
        assert "argon2id" not in pool.finding(site)
        pool.leave_free(site, 40_000_000)
        refused = import_argon2(site, check=False)
        assert refused.returncode and "for partitions, its largest user" in refused.stderr


def test_a_site_of_the_last_release_goes_on_although_argon2_exceeds_its_pool(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        mirror = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\ntopics = "device.*"\n'
        )
        rules = {"mqtt.publish.rules": [f"{TOPIC} -> setpoint/{{key}} retain=true"]}
        site = Site(tmp_path / "site", SMALL | rules | {"memory": "130M"}, mirror)
        site.program, http = old_binary(), listen_http(site)
        with site:
            import_argon2(site)
            site.cli("topic", "create", TOPIC, "-c", "cleanup.policy=compact")
            write_table(site, dict.fromkeys(names(4_000, "key"), b"1"), 500)
            assert pool.retain(site, names(2_000, "state")) == 2_000
            pool.create_topics(site, ["device.a"])
            pool.leave_free(site, 20_000_000)
            sensors = pool.connect_devices(site, names(800, "sensor"), clean=False)
            # The home records its clients every five seconds.
            time.sleep(7)
            site.stop()
            pool.close_all(sensors.values())
            site.program = None
            site.start()

            assert pool.used(site) > pool_bytes(site) * 17 / 16
            assert "memory is full" in pool.finding(site)
            assert not pool.create_topics(site, ["new"])
            assert SecureMqtt(site, "technician", password="secret").code == 0
            filters = ["setpoint/key-03999", "state-01999"]
            panel = pool.connect_devices(site, ["panel"], filters)["panel"]
            assert {panel.message()[0] for _ in filters} == set(filters)
            sensors = pool.connect_devices(site, list(sensors), clean=False)
            assert len(sensors) == 800
            assert served_http_count(http, 100) == 100
            assert len(pool.connect_programs(site, 300)) == 300
            assert tables.commit(site, ["billing"], ["device.a"]) == [0]
            sensors["sensor-00000"].publish("plant/a/t", "21.5", 1, 1)
            wait_until(lambda: site.metrics().total("sluice_mirror_records_total"), "the mirror")


def set_aliases(client):
    """Whether the client is still connected afterwards."""
    try:
        for alias in range(1, 17):
            client.publish(f"reading/{alias}/".ljust(1_000, "x"), "1", topic_alias=alias)
        # The first response may overtake the disconnect.
        for _ in range(2):
            client.ping()
            assert client.receive()[0] == PINGRESP
    except Closed:
        return False
    return True


def test_topic_aliases_end_with_the_pool_and_their_clients_return_without(tmp_path):
    with Broker(tmp_path, SMALL) as broker:
        clients = {name: Client5(broker.mqtt_port, name) for name in names(400, "device")}
        pool.leave_free(broker, 0)
        ended = [name for name, client in clients.items() if not set_aliases(client)]
        assert 100 < len(ended) < 300
        assert pool.used(broker, kind="topic_aliases") < pool_bytes(broker) / 14
        pool.close_all(clients.pop(name) for name in ended)
        returned = [Client5(broker.mqtt_port, name) for name in ended]
        assert all(it.properties["topic_alias_maximum"] == [0] for it in returned)
        pool.close_all(clients.values())
        wait_until(lambda: pool.used(broker, kind="topic_aliases") == 0, "the aliases' memory")
        assert Client5(broker.mqtt_port, "later").properties["topic_alias_maximum"] == [16]
