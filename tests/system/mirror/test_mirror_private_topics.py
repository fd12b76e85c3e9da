"""A wildcard leaves out the topics in which Kafka Connect and Kafka Streams keep their state."""

import json

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.mirror import create_topic
from support.mirror_tables import completed
from support.old_releases import RELEASE_0_3_0, old_binary

COMPACT = {"cleanup.policy": "compact"}
STREAMS = {"message.timestamp.type": "CreateTime"}
PRIVATE = {
    "app-counts-changelog": STREAMS | COMPACT,
    "app-counts-repartition": STREAMS | {"retention.ms": "-1", "segment.bytes": "52428800"},
    "connect-configs": COMPACT,
}
OWN = {"recipe-changelog": COMPACT, "device-configs": COMPACT, "disk-repartition": {}}


def mirror(centre, *topics):
    keys = f'bootstrap = "{centre.bootstrap}"\nlinger.ms = 0\ntopics = {json.dumps(topics)}\n'
    return completed(f'[[mirror]]\nname = "hq"\n{keys}')


def fill(gateway, topics):
    for topic, settings in topics.items():
        create_topic(gateway, topic, settings, partitions=1)
        write(gateway, topic)


def write(gateway, topic):
    gateway.cli("produce", topic, "--key", "k", stdin="value\n")


def count(centre, topic):
    return len(centre.cli("consume", topic, "-e", "-f", ".", check=False).stdout)


def left_out(gateway):
    mirrors = wait_until(lambda: gateway.admin_json("/mirrors")["mirrors"], "the mirror")
    return [row["topic"] for row in mirrors[0]["left_out"]]


def restart(gateway, tables):
    gateway.stop()
    gateway.program, gateway.tables = None, tables
    gateway.start()


@pytest.mark.default
def test_private_topics_are_listed_and_forwarded_only_while_they_are_named(tmp_path):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", {"shards": 2}, mirror(centre, "*")) as gateway,
    ):
        fill(gateway, PRIVATE | OWN)
        wait_until(lambda: all(count(centre, topic) for topic in OWN), "the user's topics")
        assert left_out(gateway) == list(PRIVATE)
        assert "Kafka Connect configs" in gateway.cli("mirror", "status").stdout
        gateway.cli("topic", "trim", "app-counts-repartition", "--offset", 1)
        gateway.cli("mirror", "verify", "hq")
        assert gateway.admin_json("/losses")["losses"] == []
        assert not any(count(centre, topic) for topic in PRIVATE)

        restart(gateway, mirror(centre, "*", "connect-configs"))
        wait_until(lambda: count(centre, "connect-configs") == 1, "the named topic")
        assert "passwords" not in gateway.status_text()
        restart(gateway, mirror(centre, "*"))
        assert left_out(gateway) == list(PRIVATE)


def test_what_0_3_0_forwards_goes_on_with_warnings_whose_advice_works(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        gateway = Broker(tmp_path / "gateway", {"shards": 2}, mirror(centre, "*"))
        gateway.program = old_binary(RELEASE_0_3_0)
        with gateway:
            fill(gateway, PRIVATE)
            wait_until(lambda: all(count(centre, topic) for topic in PRIVATE), "the old mirror")
            restart(gateway, mirror(centre, "*"))
            for topic in PRIVATE:
                write(gateway, topic)
            wait_until(lambda: all(count(centre, one) == 2 for one in PRIVATE), "the new mirror")
            fill(gateway, {"app-sums-changelog": STREAMS | COMPACT})
            assert left_out(gateway) == ["app-sums-changelog"]
            assert "whose settings are gone" not in gateway.log()
            status = gateway.cli("status", "--output", "json", check=False).stdout
            assert "connect-configs, which holds the passwords" in status
            assert "app-counts-repartition, which grows without bound" in status
            assert "app-counts-changelog, which" not in status

            restart(gateway, mirror(centre, "*", "connect-configs"))
            write(gateway, "connect-configs")
            wait_until(lambda: count(centre, "connect-configs") == 3, "the named topic")
            restart(gateway, mirror(centre, "*"))
            assert "connect-configs" in left_out(gateway)
            forget = ("mirror", "forget", "hq", "--topic", "connect-configs")
            wait_until(lambda: gateway.cli(*forget, check=False).returncode == 0, "forget")
            assert "connect-configs" not in gateway.status_text()


def test_a_cluster_lists_each_private_topic_once(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        cluster = Cluster(tmp_path)
        for node in cluster.nodes:
            node.tables += mirror(centre, "*")
        with cluster:
            fill(cluster.nodes[0], PRIVATE | OWN)
            wait_until(lambda: all(count(centre, topic) for topic in OWN), "the user's topics")
            assert all(left_out(node) == list(PRIVATE) for node in cluster.nodes)
            assert not any(count(centre, topic) for topic in PRIVATE)


def test_the_stores_of_a_join_of_two_streams_are_left_out(tmp_path):
    stores = ["app-KSTREAM-JOINTHIS-0000000004-store-changelog", "app-p-this-join-store-changelog"]
    expiring = {"cleanup.policy": "delete", "retention.ms": "86520000"}
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", tables=mirror(centre, "*")) as gateway,
    ):
        fill(gateway, dict.fromkeys(stores, STREAMS | expiring))
        fill(gateway, {"cold-store-changelog": expiring})
        assert left_out(gateway) == stores


def test_captured_tables_are_not_taken_for_the_topics_of_connect(tmp_path):
    tables = ["debezium.public.machine_config", "debezium.public.tool_offsets"]
    workers = ["connect.prod.offsets", "connect.prod.status", "connect.prod.configs"]
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", tables=mirror(centre, "*")) as gateway,
    ):
        fill(gateway, dict.fromkeys(workers + tables, COMPACT))
        assert "connect.prod.configs" in left_out(gateway)
        assert not set(tables) & set(left_out(gateway))
        wait_until(lambda: all(count(centre, topic) for topic in tables), "the tables")
        assert not count(centre, "connect.prod.configs")


def test_the_largest_retention_counts_as_unlimited(tmp_path):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", tables=mirror(centre, "*")) as gateway,
    ):
        fill(gateway, {"history": {"retention.ms": str(2**63 - 1), "retention.bytes": "-1"}})
        wait_until(lambda: count(centre, "history"), "the record")
        described = centre.cli("topic", "describe", "history").stdout
        assert ["retention.ms", "-1"] in [line.split()[:2] for line in described.splitlines()]
