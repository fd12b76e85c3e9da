"""Without `storage.bytes.max`, a full disk costs only records that a mirror has sent unchanged."""

import os
import time

import pytest

from support import Broker, free_port, wait_until
from support.cluster import Cluster
from support.forwarding import LimitedBroker, bridge_table, wait_for_counts
from support.kafka import EARLIEST, LATEST, Connection, Record, batch
from support.losses import entries
from support.producers import publish
from support.secure import table
from support.site_settings import reload, reloadable

RECORD_BYTES = 250_000
# More than the journal and the free space hold together.
SENT_COUNT = 300
SETTINGS = {"log.segment.bytes": 1 << 20, "storage.pack": "off", "storage.reserve.bytes": "16M"}


def mirror(name, bootstrap, topics, **keys):
    own = {"name": name, "bootstrap": bootstrap, "topics": topics, "site": "plant"}
    own |= {"target": f"{name}.{{topic}}", "compression": "none", "linger.ms": 0}
    return table("mirror", own | keys)


def send(broker, topic, count):
    with Connection(broker.bootstrap) as kafka:
        for _ in range(count):
            value = b'{"a":"%s"}' % os.urandom(RECORD_BYTES // 2).hex().encode()
            records = batch([Record(None, value, time.time_ns() // 10**6)])
            wait_until(lambda at=records: kafka.try_produce(topic, 0, at).error_code == 0, "space")


def offset(broker, topic, which):
    with Connection(broker.bootstrap) as kafka:
        return kafka.try_offset(topic, 0, which).offset


def fill(disk, free_megabytes):
    """Another program leaves this much above the reserve."""
    space = os.statvfs(disk.mount)
    with (disk.mount / "other").open("wb") as file:
        size = space.f_bavail * space.f_frsize - ((16 + free_megabytes) << 20)
        os.posix_fallocate(file.fileno(), 0, size)


@pytest.mark.parametrize("shards", [pytest.param(1, marks=pytest.mark.default), 2])
def test_only_unchanged_mirrored_records_make_way(tmp_path, loop_disk, shards):
    disk = loop_disk(megabytes=200)
    kept = ["forever", "changed", "formerly", "history", "waiting", "local"]
    settings = SETTINGS | {"data.dir": str(disk.mount / "data"), "shards": shards}
    with (
        Broker(tmp_path / "centre") as centre,
        LimitedBroker() as cloud,
        Broker(tmp_path / "gateway", settings) as gateway,
    ):
        gateway.cli("topic", "create", "t", *kept[1:])
        gateway.cli("topic", "create", "forever", "-c", "retention.ms=-1")
        for topic in kept:
            send(gateway, topic, 10)
        gateway.stop()
        redaction = {"name": "r", "builtin": "redact", "var.FIELDS": "a", "input.topic": "changed"}
        gateway.tables = (
            mirror("hq", centre.bootstrap, ["t", "forever", "changed", "formerly", "waiting"])
            + mirror("new", centre.bootstrap, ["history"], start="latest")
            + mirror("offline", f"127.0.0.1:{free_port()}", ["waiting"])
            + table("transform", redaction | {"on": "mirror", "mirror": "hq"})
            + bridge_table(cloud.port)
        )
        thinning = {"name": "thin", "builtin": "deadband", "input.topic": "formerly"}
        removed = table(
            "transform", thinning | {"var.DEADBAND": "2", "on": "mirror", "mirror": "hq"}
        )
        gateway.tables += removed
        reloadable(gateway).start()
        publish(gateway.mqtt_port, [("plant/camera", os.urandom(RECORD_BYTES))] * 10)
        wait_until(lambda: len(cloud.arrivals) == 10, "the bridge")
        wait_for_counts(gateway, lag_records=0)
        for topic in kept[:2]:
            wait_until(lambda name=topic: offset(centre, f"hq.{name}", LATEST) == 10, topic)
        wait_until(lambda: offset(centre, "hq.formerly", LATEST) > 0, "the thinned records")
        gateway.tables = gateway.tables.replace(removed, "")
        assert reload(gateway) is None
        fill(disk, 10)

        send(gateway, "t", SENT_COUNT)

        wait_until(lambda: offset(centre, "hq.t", LATEST) >= SENT_COUNT, "all readings")
        assert offset(gateway, "t", EARLIEST) > 50
        assert [topic for topic in [*kept, "mqtt"] if offset(gateway, topic, EARLIEST)] == []
        assert entries(gateway) == set()
        assert "records are refused" not in gateway.status_text()


def test_a_full_follower_makes_way_by_the_positions_of_its_leader(tmp_path, loop_disk):
    disk = loop_disk(megabytes=200)
    with Broker(tmp_path / "centre") as centre:
        cluster = Cluster(tmp_path / "site", settings=SETTINGS)
        for node in cluster.nodes:
            node.tables += mirror("hq", centre.bootstrap, ["t*"])
        small = cluster.nodes[0]
        small.settings["data.dir"] = str(disk.mount / "data")
        with cluster:
            topics = ["t0", "t1", "t2"]
            for topic in [*topics, "local"]:
                cluster.create_topic(topic)
            topic = next(name for name in topics if cluster.leader(name) is not small)
            send(cluster.leader("local"), "local", 10)
            fill(disk, 10)
            send(cluster.leader(topic), topic, SENT_COUNT)
            cluster.wait_until_in_sync(topic)
            wait_until(lambda: offset(centre, f"hq.{topic}", LATEST) >= SENT_COUNT, "all readings")
            wait_until(lambda: offset(cluster.leader(topic), topic, EARLIEST) > 30, "the deletion")
            assert offset(cluster.leader("local"), "local", EARLIEST) == 0
            assert entries(cluster.leader(topic)) == set()
