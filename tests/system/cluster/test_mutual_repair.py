"""No replica of a partition is intact, or the only intact one is on a node that is rebuilt."""

import os
import shutil
import time

import pytest

from support.cluster import Cluster
from support.cluster_mirror import mirror_table, single_centre
from support.kafka import Connection, Record, batch
from support.repair import (
    CONTROLLER,
    NO_SCRUB,
    RECORDS,
    SCRUB,
    TOPIC,
    assert_intact,
    corrupt_directory,
    files,
    fill,
    filled,
    flip,
    flip_batch,
    packed_cluster,
    produce,
    wait_for_repair,
    wait_until_whole,
)
from support.two_gateways import WitnessedCluster, roles
from support.waiting import wait_until

PATCHED = "repaired the damaged segments of the replica"
WITNESS_DROP_SECONDS = 15
WITHOUT_SECOND = [0, *range(2, RECORDS + 1)]


def wait_until_dropped(witness):
    """A witness also lacks segments before it has written them, so it must have had some first."""
    dropped_by = time.monotonic() + WITNESS_DROP_SECONDS
    wait_until(lambda: files(witness) or time.monotonic() > dropped_by, "the witness's segments")
    wait_until(lambda: not files(witness), "the witness to drop the records")


def stopped(cluster):
    """Stops all nodes once only the data nodes have the records, and returns those."""
    wait_until_whole(cluster)
    nodes = cluster.live()
    if isinstance(cluster, WitnessedCluster):
        wait_until_dropped(cluster.witness)
    for node in cluster.nodes:
        node.stop()
    return nodes


def spawn(nodes):
    for node in nodes:
        node.spawn()


def offsets(cluster):
    return [record.offset for record in cluster.read(TOPIC)]


def lost(node):
    return node.metrics().total("sluice_storage_lost_offsets")


def wait_until_spare_is_deleted(node):
    wait_until(lambda: "the rebuild is verified" in node.log(), "the verification", 120)
    assert not (node.data_dir / "corrupt/1/spare").exists()


@pytest.mark.parametrize("damage", ["flipped", "missing", "cut"])
@pytest.mark.parametrize("kind", [Cluster, WitnessedCluster])
def test_replicas_with_damage_in_different_places_repair_each_other(make_cluster, kind, damage):
    cluster = filled(make_cluster, SCRUB, kind=kind)
    nodes = stopped(cluster)
    for segment, node in zip((2, 0, 1), nodes, strict=False):
        if damage == "flipped":
            flip_batch(node, segment=segment)
        elif damage == "missing":
            files(node)[segment].unlink()
        else:
            os.truncate(files(node)[segment], 100_000)
    spawn(cluster.nodes)
    for node in nodes:
        wait_for_repair(node)
    assert any(PATCHED in node.log() for node in nodes)
    assert_intact(cluster)


def test_packed_replicas_repair_each_other(make_cluster):
    cluster, values = packed_cluster(make_cluster)
    for segment, node in enumerate(stopped(cluster)):
        for position in (1000, 1001):
            flip(files(node, suffix="pack")[segment], position)
    spawn(cluster.nodes)
    for node in cluster.nodes:
        wait_for_repair(node)
    assert [record.value for record in cluster.read(TOPIC)] == values


def test_the_logs_of_the_controller_repair_each_other(make_cluster):
    cluster = filled(make_cluster, NO_SCRUB)
    for node in stopped(cluster):
        segments = files(node, CONTROLLER)
        if node.index == 0:
            flip(segments[0], 70)
        else:
            flip(segments[-1], segments[-1].read_bytes().index(TOPIC.encode()))
    spawn(cluster.nodes)
    assert_intact(cluster)


@pytest.mark.parametrize(
    "kind", [pytest.param(Cluster, marks=pytest.mark.default), WitnessedCluster]
)
def test_a_rebuilt_node_supplies_the_only_good_copy(make_cluster, kind):
    cluster = filled(make_cluster, NO_SCRUB, kind=kind)
    rebuilt, *others = stopped(cluster)
    corrupt_directory(rebuilt, "no journal")
    for node in others:
        flip_batch(node)
    spawn(cluster.nodes)
    wait_until_spare_is_deleted(rebuilt)
    assert not any(map(lost, others))
    produce(cluster, [RECORDS])
    assert offsets(cluster) == list(range(RECORDS + 1))


def flip_text(paths, text):
    """Flips two bits, because one would be corrected."""
    hit = [path for path in paths if text in path.read_bytes()]
    assert hit
    for path in hit:
        position = path.read_bytes().index(text)
        flip(path, position)
        flip(path, position + 1)


def test_a_rebuilt_node_supplies_records_that_only_its_journal_has(make_cluster):
    cluster = make_cluster(settings=NO_SCRUB)
    cluster.create_topic(TOPIC, replicas=[1, 2, 3])
    wait_until_whole(cluster)
    leader = cluster.leader(TOPIC)
    rebuilt, other = cluster.others(leader)
    values = [b"reading number %d" % number for number in range(6)]

    def journals():
        return list(rebuilt.data_dir.glob("journal/*/ring-*"))

    def is_journalled(value):
        return any(value in path.read_bytes() for path in journals())

    with Connection(leader.bootstrap) as connection:
        for value in values:
            connection.produce(TOPIC, 0, batch([Record(None, value, int(time.time() * 1000))]))
            wait_until(lambda value=value: is_journalled(value), "a commit of its own")
    rebuilt.kill()
    assert not any(values[3] in path.read_bytes() for path in files(rebuilt))
    flip_text(journals(), values[1])
    for node in (other, leader):
        node.stop()
        flip_text(files(node), values[3])
    spawn(cluster.nodes)
    wait_until_spare_is_deleted(rebuilt)
    assert [record.value for record in cluster.read(TOPIC)] == values


def test_a_rebuilt_node_without_space_verifies_the_leader_first(make_cluster):
    cluster = filled(make_cluster, {**NO_SCRUB, "storage.pack": "off"}, disks=True)
    produce(cluster, range(RECORDS, 300))
    rebuilt, *others = stopped(cluster)
    mount = cluster.disks[rebuilt.index].mount
    usage = shutil.disk_usage(mount)
    reserve = min(64 << 20, usage.total // 4)
    with (mount / "ballast").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, usage.free - reserve - (15 << 20))
    corrupt_directory(rebuilt, "no journal")
    for node in others:
        flip_batch(node)
    spawn(cluster.nodes)
    wait_until_spare_is_deleted(rebuilt)
    assert offsets(cluster) == list(range(300))


def test_a_batch_that_is_damaged_everywhere_costs_only_itself(make_cluster):
    cluster = filled(make_cluster, SCRUB)
    for node in stopped(cluster):
        flip_batch(node)
    spawn(cluster.nodes)
    for node in cluster.nodes:
        wait_for_repair(node)
    produce(cluster, [RECORDS])
    assert offsets(cluster) == WITHOUT_SECOND
    assert [lost(node) for node in cluster.nodes] == [1, 1, 1]
    assert any(list(node.data_dir.glob("damaged/*")) for node in cluster.nodes)


def test_with_halt_no_batch_is_given_up(make_cluster):
    cluster = filled(make_cluster, {**SCRUB, "storage.on.corruption": "halt"})
    for node in stopped(cluster):
        flip_batch(node)
    spawn(cluster.nodes)
    for node in cluster.nodes:
        wait_until(lambda node=node: "waiting_for=[]" in node.log(), "all replicas to lack it")
        assert PATCHED not in node.log()


def test_a_gateway_goes_on_beside_its_witness_and_gets_the_batch_back(make_cluster):
    cluster = filled(make_cluster, SCRUB, kind=WitnessedCluster)
    survivor, absent = stopped(cluster)
    flip_batch(survivor)
    spawn([survivor, cluster.witness])
    wait_until(lambda: PATCHED in survivor.log(), "the gateway to give the batch up", 90)
    produce(cluster, [RECORDS])
    assert offsets(cluster) == WITHOUT_SECOND
    assert lost(survivor) == 1
    cluster.start(absent)
    wait_for_repair(survivor, count=2)
    wait_until_whole(cluster)
    absent.stop()
    assert offsets(cluster) == list(range(RECORDS + 1))


def test_a_standby_repairs_its_primary(make_cluster):
    cluster = make_cluster(2, settings=SCRUB)
    primary, standby = cluster.nodes
    wait_until(lambda: roles(primary)[2] == "standby", "a standby")
    fill(cluster)
    wait_until(lambda: len(files(standby)) == 3, "the standby to store the records")
    flip_batch(primary)
    wait_for_repair(primary)
    produce(cluster, [RECORDS])
    assert offsets(cluster) == list(range(RECORDS + 1))


@pytest.mark.parametrize("damage", ["flipped", "missing"])
def test_the_only_replica_in_a_cluster_steps_over_damage(make_cluster, damage):
    cluster = filled(make_cluster, NO_SCRUB, factor=1)
    node = cluster.leader(TOPIC)
    node.stop()
    flip_batch(node) if damage == "flipped" else files(node)[0].unlink()
    cluster.start(node)
    if damage == "missing":
        wait_for_repair(node)
    produce(cluster, [RECORDS])
    expected = WITHOUT_SECOND if damage == "flipped" else list(range(4, RECORDS + 1))
    assert offsets(cluster) == expected
    assert lost(node) == RECORDS + 1 - len(expected)


def test_a_log_is_repaired_when_a_copy_does_not_fit_beside_it(make_cluster):
    settings = {**SCRUB, "storage.bytes.max": "16M", "storage.pack": "off"}
    cluster = make_cluster(settings=settings)
    follower = cluster.nodes[2]
    cluster.create_topic(TOPIC, replicas=[1, 2, 3])
    produce(cluster, range(150))
    wait_until(lambda: len(follower.stored_batches(TOPIC, 0)) == 150, "the follower's records")
    before = files(follower)
    flip_batch(follower)
    wait_for_repair(follower)
    wait_until_whole(cluster)
    assert files(follower) == before
    assert offsets(cluster) == list(range(150))
    cluster.assert_replicas_identical(TOPIC)


def test_a_mirror_forwards_all_but_the_batch_that_no_replica_has(make_cluster):
    centre = single_centre(make_cluster)
    centre.create_topic(TOPIC)
    site = filled(make_cluster, NO_SCRUB, kind=WitnessedCluster)
    for node in stopped(site):
        flip_batch(node)
        node.tables = mirror_table(centre)
    spawn(site.nodes)
    wait_until(lambda: centre.end_offset(TOPIC) >= RECORDS - 1, "the backlog", 90)
    produce(site, [RECORDS])
    wait_until(lambda: centre.end_offset(TOPIC) >= RECORDS, "the new record")
    assert [int(one.value.split()[0]) for one in centre.read(TOPIC)] == WITHOUT_SECOND
