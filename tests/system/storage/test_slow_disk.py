"""On a slow disk, `shards=auto` takes one shard, and nodes gather records into shared commits."""

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from benchmark.card.disk import Timing, mounted_card
from support import Broker
from support.cluster import Cluster
from support.fault_disk import FaultDisk, faultfs_binary, why_not
from support.kafka import Connection, Record, batch

PRODUCERS = 8
ROUNDS = 50
FLUSH_MICROSECONDS = 40_000


def produce_rounds(bootstrap: str) -> None:
    """Each producer keeps one record in flight."""
    records = batch([Record(None, b"x" * 200, -1)])

    def produce(_: int) -> None:
        with Connection(bootstrap) as connection:
            for _ in range(ROUNDS):
                connection.produce("sensors", 0, records)

    with ThreadPoolExecutor(PRODUCERS) as pool:
        list(pool.map(produce, range(PRODUCERS)))


def commits(cluster: Cluster) -> list[float]:
    return [node.metrics().total("sluice_storage_journal_commits_total") for node in cluster.nodes]


@pytest.mark.timed
def test_every_node_commits_about_once_for_all_producers(tmp_path: Path, monkeypatch) -> None:
    """On block devices: a write straight to FUSE blocks the shard, which then sees no arrivals."""
    if reason := why_not():
        pytest.skip(reason)
    monkeypatch.setenv("FAULTFS", str(faultfs_binary()))
    with contextlib.ExitStack() as stack:
        cluster, disks = Cluster(tmp_path / "cluster", 3, {"shards": 1}), []
        for node in cluster.nodes:
            disks.append(stack.enter_context(mounted_card(tmp_path / f"disk-{len(disks)}")))
            node.data_dir = disks[-1].mount / "data"
            node.settings["data.dir"] = str(node.data_dir)
        stack.enter_context(cluster)
        cluster.create_topic("sensors", 1, 3)
        leader = cluster.leader("sensors").bootstrap
        for disk in disks:
            disk.slow_down(Timing(FLUSH_MICROSECONDS, 0, 0))
        # The nodes learn that their disks have become slow.
        produce_rounds(leader)
        before = commits(cluster)
        produce_rounds(leader)
        added = [now - earlier for now, earlier in zip(commits(cluster), before, strict=True)]
    print(f"{added} commits for {ROUNDS} rounds")
    # Without gathering the producers split into groups, and a round takes two commits or more.
    assert max(added) < 1.5 * ROUNDS


def test_automatic_shards_follow_the_disk_and_keep_an_existing_directory(tmp_path: Path) -> None:
    if reason := why_not():
        pytest.skip(reason)
    if len(os.sched_getaffinity(0)) < 2:
        pytest.skip("one processor always has one shard")
    with contextlib.ExitStack() as stack:
        disk = FaultDisk(tmp_path)
        stack.callback(disk.detach)
        settings = {"shards": "auto", "memory": "600M", "data.dir": str(disk.mount / "data")}
        broker = Broker(tmp_path / "broker", settings)
        # The disk is new and slow, still slow, fast, and slow again.
        for stored, (flush_us, shards) in enumerate([(5000, 1), (5000, 1), (0, 2), (5000, 2)]):
            disk.tell(f"slow {flush_us} 0 0")
            with broker:
                if stored == 0:
                    broker.cli("topic", "create", "sensors", "--partitions", 2)
                with Connection(broker.bootstrap) as connection:
                    for partition in (0, 1):
                        assert len(connection.read("sensors", partition)) == stored
                        connection.produce("sensors", partition, batch([Record(None, b"x", -1)]))
            journals = (disk.mount / "data/journal").glob("shard-*/ring-0000.journal")
            assert len(list(journals)) == shards, broker.log()
        assert broker.log().count("the disk is slow") == 2
