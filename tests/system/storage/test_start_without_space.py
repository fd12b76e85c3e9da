"""A start on a disk whose blocks or inodes another program has taken."""

import os
import shutil
import time

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.full_disk import exhaust
from support.losses import entries
from support.mirror_tables import completed
from support.producers import deliver, produce, publish
from support.transforms import deploy_builtin, read, texts

RESOURCES = [("blocks",), ("inodes",), ("blocks", "inodes")]
READINGS = [f"{number}.{'0' * 5000}" for number in range(1, 301)]


def mirror_table(centre):
    return completed(
        f'[[mirror]]\nname = "hq"\nsite = "plant"\nbootstrap = ["{centre.bootstrap}"]\n'
    )


def wait_for_count(broker, topic, count):
    wait_until(lambda: len(read(broker, topic)) == count, f"{count} records in {topic}")


def index_files(broker):
    return set(broker.data_dir.glob("logs/*/*index"))


def zero_commit(broker, text):
    """Overwrites the sector of the journal that holds `text`."""
    (ring,) = [
        path for path in broker.data_dir.glob("journal/*/ring-*") if text in path.read_bytes()
    ]
    position = ring.read_bytes().index(text)
    with ring.open("r+b") as file:
        os.pwrite(file.fileno(), bytes(512), position // 512 * 512)


@pytest.fixture
def site(tmp_path, loop_disk):
    """A gateway on a small disk, its centre, and a place for ballast. Neither broker runs."""
    disk = loop_disk(megabytes=128)
    centre = Broker(tmp_path / "centre")
    settings = {"data.dir": str(disk.mount / "data"), "storage.reserve.bytes": "8M"}
    gateway = Broker(tmp_path / "gateway", settings, mirror_table(centre))
    gateway.data_dir = disk.mount / "data"
    yield gateway, centre, disk.mount / "ballast"
    for broker in (gateway, centre):
        broker.__exit__()


@pytest.mark.parametrize("resources", RESOURCES, ids="+".join)
def test_a_gateway_starts_forwards_and_later_takes_records_again(site, resources):
    gateway, centre, ballast = site
    gateway.start()
    gateway.cli("topic", "create", "t", "--config", "segment.bytes=1048576")
    deploy_builtin(gateway, "all", "filter", "-i t -o kept --var WHERE=>0")
    produce(gateway, "t", READINGS[:100])
    gateway.stop()
    gateway.start()
    for first in (100, 200):
        produce(gateway, "t", READINGS[first : first + 100])
    publish(gateway.mqtt_port, [("line/1", "21.5")])
    wait_for_count(gateway, "kept", 300)
    gateway.kill()
    indexes = index_files(gateway)
    # A change of the settings, and files that an older release did not write.
    gateway.tables += 'topics = ["t", "kept", "mqtt"]\n'
    gateway.settings["shards"] = 2
    for path in gateway.data_dir.glob("sluice.clock*"):
        path.unlink()
    for end in (gateway.kill, gateway.stop):
        exhaust(ballast, resources)
        gateway.start()
        assert texts(read(gateway, "t")) == READINGS
        end()
    assert indexes <= index_files(gateway)
    exhaust(ballast, resources)
    centre.start()
    gateway.start()
    for topic, count in (("t", 300), ("kept", 300), ("mqtt", 1)):
        wait_for_count(centre, topic, count)
    shutil.rmtree(ballast)
    deliver(gateway, "t", ["301"])
    wait_for_count(centre, "kept", 301)
    assert entries(gateway) == set()


@pytest.mark.parametrize(
    "lost", [pytest.param("waiting-10.", marks=pytest.mark.default), "waiting-19.", "second-topic"]
)
def test_a_lost_commit_on_a_full_disk_costs_only_its_records(site, lost):
    gateway, centre, ballast = site
    values = [f"waiting-{number}." for number in range(20)]
    gateway.start()
    for topic in ("t", "second-topic"):
        gateway.cli("topic", "create", topic)
    for value in values:
        produce(gateway, "t", [value])
    # The journal head follows within 10 ms.
    time.sleep(0.5)
    gateway.kill()
    zero_commit(gateway, lost.encode())
    kept = [value for value in values if value != lost]
    exhaust(ballast, ["blocks"])
    gateway.start()
    gateway.kill()
    centre.start()
    gateway.start()
    wait_for_count(centre, "t", len(kept))
    assert "continuing in it" in gateway.log()
    assert (("t", "lost") in {(row[0], row[-1]) for row in entries(gateway)}) == (lost in values)
    shutil.rmtree(ballast)
    deliver(gateway, "t", ["later"])
    wait_until((gateway.data_dir / "journal/shard-000/checkpoint").exists, "a checkpoint")
    gateway.kill()
    gateway.log_file.unlink()
    gateway.start()
    assert texts(read(gateway, "t")) == [*kept, "later"]
    assert "second-topic" in gateway.cli("topic", "list").stdout
    assert "the journal has lost" not in gateway.log()


@pytest.mark.parametrize("resources", RESOURCES[:2], ids="+".join)
def test_a_cluster_starts_and_forwards_with_all_disks_full(tmp_path, loop_disk, resources):
    centre, cluster = Broker(tmp_path / "centre"), Cluster(tmp_path / "site")
    ballasts = []
    for node in cluster.nodes:
        disk = loop_disk(megabytes=128, directory=node.log_file.parent)
        node.data_dir, node.tables = disk.mount / "data", mirror_table(centre)
        node.settings |= {"data.dir": str(node.data_dir), "storage.reserve.bytes": "8M"}
        ballasts.append(disk.mount / "ballast")
    with cluster:
        cluster.create_topic("t", 1)
        deliver(cluster, "t", READINGS)
        for _ in range(3):
            for node, ballast in zip(cluster.nodes, ballasts, strict=True):
                node.kill()
                exhaust(ballast, resources)
            for node in cluster.nodes:
                node.spawn()
            for node in cluster.nodes:
                assert node.wait_until_serving() is None, node.log()
            assert texts(cluster.read("t")) == READINGS
        with centre:
            wait_for_count(centre, "t", 300)
            for ballast in ballasts:
                shutil.rmtree(ballast)
            deliver(cluster, "t", ["later"])
            wait_for_count(centre, "t", 301)
        cluster.wait_until_in_sync("t")
        assert not any((node.data_dir / "corrupt").exists() for node in cluster.nodes)


def test_a_full_disk_keeps_the_stored_settings_when_only_the_time_of_a_file_changes(site):
    gateway, _, ballast = site
    gateway.start()
    gateway.kill()
    exhaust(ballast)
    gateway.config_file.touch()
    gateway.start()
    assert (gateway.data_dir / "sluice.settings").exists()
