"""`when.full = "drop_oldest"` in an outage, on nodes whose `storage.bytes.max` differ."""

import os
import shutil
import time

import pytest
from confluent_kafka import Producer

from support import Broker, losses, tiered, wait_until
from support.kafka import EARLIEST, Connection
from support.readers import wait_for_readers
from support.s3 import Bucket
from support.site_settings import apply
from support.two_gateways import roles


def start(make_cluster, settings=None, tables=""):
    cluster = make_cluster(settings=settings, start=False)
    for node, limit in zip(cluster.nodes, ("40M", "8M", "8M"), strict=True):
        node.settings |= {"storage.bytes.max": limit, "storage.pack": "off"}
        node.tables = tables
    cluster.start()
    return cluster


def produce(cluster, pairs):
    """Each key and value to all three partitions."""
    settings = {"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True}
    producer, errors = Producer(settings | {"on_delivery": lambda one, _: errors.append(one)}), []
    for key, value in pairs:
        for partition in range(3):
            producer.produce("t", value, key, partition)
        assert producer.flush(90) == 0, "appends are refused"
    assert not any(errors)


@pytest.mark.parametrize("reader", ["mirror", "upload"])
def test_the_oldest_records_of_all_leaders_go_and_intake_continues(make_cluster, tmp_path, reader):
    with Bucket(tmp_path) as bucket:
        if reader == "mirror":
            table = losses.mirror_table(Broker(tmp_path / "centre").bootstrap)
            cluster, configs = start(make_cluster, tables=table), {}
        else:
            cluster = start(make_cluster, bucket.settings)
            configs = {"remote.storage.enable": "true"}
        cluster.create_topic("t", 3, configs=configs)
        bucket.fail_all("down")
        produce(cluster, [(None, os.urandom(50_000))] * 130)

        def starts():
            return [tiered.offset(cluster.leader("t", one), "t", EARLIEST, one) for one in range(3)]

        assert all(50 < one < 115 for one in starts()), starts()
        listed = cluster.nodes[0].admin_json
        wait_until(lambda: listed("/losses")["lost_records"] == sum(starts()), "the losses")


def test_a_compacted_backlog_shrinks_and_keeps_its_tombstones(make_cluster, tmp_path):
    centre = Broker(tmp_path / "centre")
    cluster = start(make_cluster, tables=losses.mirror_table(centre.bootstrap))
    cluster.create_topic("t", 3, configs={"cleanup.policy": "compact", "delete.retention.ms": 1})
    pairs = [(b"deleted", None), *((b"%d" % (n % 3), os.urandom(50_000)) for n in range(180))]
    produce(cluster, pairs)
    cluster.wait_until_in_sync("t")
    cluster.leader("t").kill()
    with centre, Connection(centre.bootstrap) as kafka:
        wait_until(lambda: "t" in centre.cli("topic", "list").stdout.split(), "the target")
        wait_until(lambda: pairs[-1] in [one[:2] for one in kafka.read("t")], "the mirror")
        found = [one[:2] for one in kafka.read("t")]
        assert dict(found) == dict(pairs) and len(set(found)) == len(found)


@pytest.mark.parametrize("count", [2, 3], ids=["standby", "voter"])
def test_one_small_node_does_not_cost_the_backlog_of_the_others(make_cluster, tmp_path, count):
    centre, cluster = Broker(tmp_path / "centre"), make_cluster(count, start=False)
    for node in cluster.nodes:
        node.settings["storage.bytes.max"] = "4M" if node is cluster.nodes[-1] else "100M"
        node.tables = losses.mirror_table(centre.bootstrap)
    cluster.start()
    first = cluster.nodes[0]
    wait_until(lambda: count == 3 or roles(first)[2] == "standby", "the standby")
    cluster.create_topic("t", 3)
    for _ in range(30):
        produce(cluster, [(None, os.urandom(50_000))] * 2)
        # A standby must keep up to reach its limit.
        time.sleep(0.3)
    first.stop()
    time.sleep(5)
    cluster.start(first)
    assert [len(cluster.read("t", one)) for one in range(3)] == [60] * 3
    with centre:
        wait_until(cluster.nodes[-1].is_ready, "space on the small node")
        cluster.wait_until_in_sync("t")
    assert first.admin_json("/losses")["lost_records"] == 0


def test_an_idle_leader_whose_disk_is_filled_hands_over(make_cluster):
    cluster = make_cluster(settings={"log.retention.check.interval.ms": 1000}, disks=True)
    cluster.create_topic("t", 3)
    node = cluster.leader("t")
    with (cluster.disks[node.index].mount / "syslog").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(node.data_dir).free - (8 << 20))
    cluster.leader("t", among=cluster.others(node))
    produce(cluster, [(None, os.urandom(100_000))] * 3)


def test_full_nodes_do_not_pass_the_leadership_round(make_cluster, tmp_path):
    cluster = make_cluster(settings={"storage.bytes.max": "4M"}, start=False)
    table = losses.mirror_table(Broker(tmp_path / "centre").bootstrap)
    for node in cluster.nodes:
        node.tables = table + 'when.full = "reject"\n'
    cluster.start()
    cluster.create_topic("t", 12)
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    while producer.flush(10) == 0:
        for partition in range(12):
            producer.produce("t", os.urandom(70_000), partition=partition)
    producer.purge()
    del producer
    cluster.nodes[0].kill()
    time.sleep(4)
    cluster.nodes[0].start()
    time.sleep(20)
    epochs = [one.epoch for one in cluster.partitions("t")]
    assert all(0 < one < 15 for one in epochs), epochs


def test_an_orphan_gives_way_to_a_full_follower_without_a_limit(make_cluster, tmp_path):
    cluster = make_cluster(settings={"log.retention.check.interval.ms": 200}, disks=True)
    first, mount = cluster.nodes[0], cluster.disks[2].mount
    apply(first, losses.mirror_table(Broker(tmp_path / "centre").bootstrap), "--force")
    cluster.create_topic("t", 3, configs={"retention.ms": 1})
    produce(cluster, [(None, os.urandom(50_000))] * 10)
    apply(first, "# No settings.\n")
    wait_for_readers(first, "orphaned_records", mirror=30)
    with (mount / "ballast").open("wb") as ballast:
        os.posix_fallocate(ballast.fileno(), 0, shutil.disk_usage(mount).free - (16 << 20))

    def trimmed():
        return {one["partition"] for one in first.admin_json("/losses")["losses"]}

    time.sleep(2)
    assert not trimmed(), "no record has needed the space"
    produce(cluster, [(None, b"new")])
    wait_until(lambda: trimmed() == {0, 1, 2}, "retention on all leaders")
