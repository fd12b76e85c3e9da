"""A target that would discard or lose readings is avoided, or else reported."""

import json

import pytest

from support import Broker, site_settings, stored, wait_until
from support.cluster import Cluster
from support.kafka import Connection
from support.producers import publish
from support.secure import table


def mirror(centre, **keys):
    own = {"name": "hq", "bootstrap": centre.bootstrap, "linger.ms": 0}
    return table("mirror", own | keys)


def warnings(gateway):
    checks = json.loads(gateway.cli("status", "--output=json", check=False).stdout)["checks"]
    return [check for check in checks if check["name"] == "targets hq"]


def forward(gateway, topic):
    def count():
        return stored.mirror_status(gateway, "hq").get("records", 0)

    before = count()
    gateway.cli("produce", topic, "--key", "sensor", stdin="1\n")
    wait_until(lambda: count() > before, "the record")


@pytest.mark.default
def test_a_new_target_does_not_depend_on_the_centres_default_policy(tmp_path):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", tables=mirror(centre)) as gateway,
    ):
        forward(gateway, "readings")
        with Connection(centre.bootstrap) as kafka:
            assert stored.own_configs(kafka, "readings")["cleanup.policy"] == "delete"
        assert not warnings(gateway)


@pytest.mark.default
def test_a_source_that_is_compacted_later_warns_until_the_advice_is_followed(tmp_path):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", tables=mirror(centre)) as gateway,
    ):
        forward(gateway, "recipes")
        gateway.cli("topic", "alter", "recipes", "--set", "cleanup.policy=compact")
        [warning] = wait_until(lambda: warnings(gateway), "the warning")
        assert "topic recipes at the centre deletes old records" in warning["detail"]
        gateway.stop()
        gateway.start()
        wait_until(lambda: warnings(gateway), "the warning of an idle mirror")
        centre.cli(*warning["advice"].split("`")[1].split()[1:])
        wait_until(lambda: forward(gateway, "recipes") or not warnings(gateway), "its end")


@pytest.mark.default
def test_a_target_that_deletes_nothing_may_keep_the_history_of_a_table(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        unlimited = ["-c", "retention.ms=-1"]
        centre.cli("topic", "create", "history", *unlimited)
        centre.cli("topic", "create", "prices", *unlimited, "-c", "retention.bytes=10000000")
        tables = mirror(centre, site="plant-7", target="{topic}")
        with Broker(tmp_path / "gateway", tables=tables) as gateway:
            for topic in ("history", "prices"):
                gateway.cli("topic", "create", topic, "-c", "cleanup.policy=compact")
                forward(gateway, topic)
            [warning] = wait_until(lambda: warnings(gateway), "the warning")
            assert "topic prices" in warning["detail"] and "other" not in warning["detail"]


@pytest.mark.default
def test_a_compacted_merged_target_warns_unless_the_owner_accepts_it(tmp_path):
    gateway = site_settings.reloadable(Broker(tmp_path / "gateway"))
    with Broker(tmp_path / "centre") as centre, gateway:
        centre.cli("topic", "create", "all", "-c", "cleanup.policy=compact")
        gateway.cli("topic", "create", "first", "second", "-c", "cleanup.policy=compact")
        site_settings.apply(gateway, mirror(centre, target="all"))
        forward(gateway, "first")
        [warning] = wait_until(lambda: warnings(gateway), "the warning")
        assert "is compacted, although it merges topics" in warning["detail"]
        for accepted, is_warned in (["first"], True), (["*"], False):
            keys = {"target": "all", "unchecked.topics": accepted}
            site_settings.apply(gateway, mirror(centre, **keys))
            for topic in ("first", "second"):
                forward(gateway, topic)
            assert bool(warnings(gateway)) == is_warned


def test_only_the_connection_events_may_be_compacted_without_a_warning(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", "presence", "readings", "-c", "cleanup.policy=compact")
        settings = {"mqtt.events.topic": "presence"}
        with Broker(tmp_path / "gateway", settings, mirror(centre)) as gateway:
            publish(gateway.mqtt_port, [("plant/1", b"1")])
            wait_until(lambda: centre.cli("consume", "presence", "-e").stdout, "the event")
            forward(gateway, "readings")
            [warning] = wait_until(lambda: warnings(gateway), "the warning")
            assert "topic readings" in warning["detail"] and "other" not in warning["detail"]


def test_one_replica_among_several_brokers_is_a_warning(tmp_path):
    with Cluster(tmp_path / "centre") as cluster:
        centre = cluster.live()[0]
        centre.cli("topic", "create", "single", "--replication-factor=1")
        with Broker(tmp_path / "gateway", tables=mirror(centre)) as gateway:
            forward(gateway, "replicated")
            assert not warnings(gateway)
            forward(gateway, "single")
            [warning] = wait_until(lambda: warnings(gateway), "the warning")
            assert "topic single at the centre has one replica" in warning["detail"]
