"""The metrics of topics and users, and the quota on partitions."""

import base64
import itertools
import json
import time

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.kafka import Connection, Record, batch
from support.metrics import Metrics
from support.mirror_tables import completed
from support.page import commit, request
from support.secure import PASSWORD, SecureCluster, Site, set_quota

INVALID_PARTITIONS = 37


def records(count, size=100):
    return batch([Record(None, bytes(size), int(time.time() * 1000))] * count)


def login(user):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()}


def scrape(site, user):
    return Metrics(request(site.ports["admin"], "/metrics", None, login(user), site.context()).body)


def by_topic(metrics, name):
    samples = (sample for sample in metrics.samples if sample.name == f"sluice_topic_{name}")
    return {sample.labels["topic"]: sample.value for sample in samples}


def add_site(centre, name):
    centre.add_user(name)
    centre.allow(name, "create,write,alter,delete", "--topic", f"{name}.", "--prefixed")


def create(connection, name, partitions, replicas=1):
    topic = {"name": name, "num_partitions": partitions, "replication_factor": replicas}
    topic |= {"assignments": [], "configs": []}
    return connection.ask("CreateTopics", 5, topics=[topic], timeout_ms=60_000).topics[0]


def grow(connection, name, partitions):
    topic = {"name": name, "count": partitions, "assignments": None}
    return connection.ask("CreatePartitions", 2, topics=[topic], timeout_ms=60_000).results[0]


@pytest.mark.default
def test_each_topic_has_its_traffic_and_size_until_it_is_deleted(tmp_path):
    with Broker(tmp_path, {"shards": 2}) as broker, Connection(broker.bootstrap) as connection:
        broker.cli("topic", "create", "calm", "flood", "-p", 2)
        small, large = records(1), records(50)
        connection.produce("calm", 0, small)
        for partition in (0, 1):
            connection.produce("flood", partition, large)
            assert len(connection.fetch("flood", partition, 0)) == len(large)
        metrics = broker.metrics()
        assert by_topic(metrics, "produced_records_total") == {"flood": 100, "calm": 1}
        assert by_topic(metrics, "produced_bytes_total")["flood"] == 2 * len(large)
        assert by_topic(metrics, "fetched_bytes_total") == {"flood": 2 * len(large), "calm": 0}
        listed = json.loads(broker.cli("topic", "list", "--size", "--output", "json").stdout)
        sizes = [(row["name"], row["bytes"]) for row in listed]
        assert sizes == list(by_topic(metrics, "size_bytes").items())
        assert sizes[0][0] == "flood" and sizes[0][1] >= 2 * len(large)

        broker.cli("topic", "delete", "flood")
        broker.cli("topic", "create", "flood")
        assert by_topic(broker.metrics(), "produced_records_total") == {"calm": 1, "flood": 0}


def test_memory_bounds_the_topics_and_each_metric_has_its_largest(tmp_path):
    with Broker(tmp_path, {"memory": "130M"}) as broker, Connection(broker.bootstrap) as connection:
        broker.cli("topic", "create", *(f"t{number}" for number in range(600)))
        connection.produce("t598", 0, records(1, 9000))
        connection.produce("t599", 0, records(20, 1))
        metrics = broker.metrics()
    sizes = by_topic(metrics, "size_bytes")
    assert 400 < len(sizes) == 600 - metrics.total("sluice_topics_omitted") < 600
    assert next(iter(sizes)) == "t598"
    assert next(iter(by_topic(metrics, "produced_records_total"))) == "t599"


def test_a_sum_over_the_nodes_counts_each_record_once_also_after_a_move(tmp_path):
    with Cluster(tmp_path, settings={"shards": 2}) as cluster:
        cluster.cli("topic", "create", "t", "--replicas", 1)
        cluster.produce("t", 0, records(7))
        old = cluster.leader("t")
        cluster.cli("cluster", "drain", old.node_id)
        cluster.produce("t", 0, records(2))
        wait_until(lambda: by_topic(old.metrics(), "size_bytes")["t"] == 0, "the old log's end")
        counts = [by_topic(node.metrics(), "produced_records_total")["t"] for node in cluster.nodes]
        assert sorted(counts) == [0, 2, 7]


@pytest.mark.default
def test_a_login_sees_the_topics_that_it_may_describe_and_who_is_throttled(tmp_path):
    with Site(tmp_path) as centre:
        add_site(centre, "ada")
        centre.allow("ada", "describe", "--cluster", "--group", "own")
        centre.cli("topic", "create", "ada.a", "secret")
        for group, topic in [("own", "ada.a"), ("own", "secret"), ("other", "ada.a")]:
            commit(centre.bootstrap, group, topic, 0)
        set_quota(centre, "producer_byte_rate", 1000, user=None)
        with centre.kafka("ada") as connection:
            connection.produce("ada.a", 0, records(1, 4000))
        metrics = scrape(centre, "ada")
        assert list(by_topic(metrics, "size_bytes")) == ["ada.a"] and "secret" not in metrics.text
        assert metrics.total("sluice_topics_omitted") >= 2
        assert metrics.total("sluice_group_lags_omitted") == 2
        throttled_ms = metrics.total("sluice_user_throttled_milliseconds_total", user="ada")
        assert 3000 <= throttled_ms <= 3300


@pytest.mark.default
def test_every_way_to_create_partitions_counts_for_the_user_also_after_a_restart(tmp_path):
    with Site(tmp_path, {"max.partitions.per.user": 5}) as centre:
        for name in ("ada", "bob"):
            add_site(centre, name)
        centre.cli("topic", "create", "ada.old", "-p", 8)

        def post(topic):
            path, headers = f"/topics/{topic}", login("ada") | {"Content-Type": "text/plain"}
            return request(centre.ports["http"], path, {"a": 1}, headers, centre.context())

        def ask_for(connection, name):
            fields = {"topics": [{"name": name}], "allow_auto_topic_creation": True}
            return connection.ask("Metadata", 4, **fields).topics[0].error_code

        with centre.kafka("ada") as ada:
            assert create(ada, "ada.a", 2).error_code == grow(ada, "ada.old", 9).error_code == 0
            assert ask_for(ada, "ada.b") == 0 and post("ada.c").status == 200
        centre.stop()
        centre.start()
        with centre.kafka("ada") as ada, centre.kafka("bob") as bob:
            assert (
                "limited to 5 partitions; it has created 5" in create(ada, "ada.d", 1).error_message
            )
            assert grow(ada, "ada.a", 3).error_code == ask_for(ada, "ada.d") == INVALID_PARTITIONS
            assert "limited to 5 partitions" in post("ada.d").body
            ada.produce("ada.old", 8, records(1))
            assert create(bob, "bob.a", 5).error_code == 0
            centre.cli("topic", "delete", "ada.a")
            assert create(ada, "ada.d", 2).error_code == 0
            centre.allow("ada", "alter", "--cluster")
            assert create(ada, "ada.e", 6).error_code == 0
        assert (
            centre.metrics().total("sluice_limit_reached_total", limit="partitions_per_user") == 4
        )


def test_the_commands_of_a_site_name_the_limit_and_the_missing_right(tmp_path):
    with Site(tmp_path / "centre", {"max.partitions.per.user": 1}) as centre:
        add_site(centre, "ada")
        address = centre.address("scram")
        options = "--brokers", address, "--username", "ada", "--password-file", centre.password_file
        centre.cli("produce", "ada.a", *options, stdin="x\n")
        refused = centre.cli("produce", "ada.b", *options, stdin="x\n", check=False)
        assert "exceeds a limit" in refused.stderr
        assert "needs describe" in centre.cli("topic", "list", "--size", *options).stderr
        mirror = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{address}"\ntarget = "ada.{{topic}}"\n'
            'security.protocol = "SASL_PLAINTEXT"\nsasl.mechanism = "SCRAM-SHA-256"\n'
            f'sasl.username = "ada"\nsasl.password.file = "{centre.password_file}"\n'
        )
        with Broker(tmp_path / "gateway", tables=mirror) as gateway:
            gateway.cli("topic", "create", "b")
            report = " ".join(gateway.cli("doctor", check=False).stdout.split())
            assert "limited to 1 partitions" in report and "grant CREATE" not in report


def test_all_nodes_know_what_a_user_has_created(tmp_path):
    with SecureCluster(tmp_path, settings={"max.partitions.per.user": 4, "shards": 2}) as cluster:
        add_site(cluster.nodes[0], "ada")
        codes = []
        for number, node in enumerate(cluster.nodes):
            wait_until(lambda node=node: "ada." in node.cli("acl", "list").stdout, "the ACLs")
            with node.kafka("ada") as ada:
                codes.append(create(ada, f"ada.{number}", 2, replicas=3).error_code)
        assert codes == [0, 0, INVALID_PARTITIONS]


def test_by_default_a_site_leaves_partitions_for_the_next(tmp_path):
    with Site(tmp_path, {"memory": "130M", "shards": 1}) as centre:
        for name in ("ada", "bob"):
            add_site(centre, name)
        with centre.kafka("ada") as ada, centre.kafka("bob") as bob:
            names = (f"ada.{number}" for number in itertools.count())
            for exponent in reversed(range(14)):
                while create(ada, next(names), 1 << exponent).error_code == 0:
                    pass
            assert "User 'ada' is limited" in create(ada, "ada.last", 1).error_message
            assert create(bob, "bob.a", 200).error_code == 0
