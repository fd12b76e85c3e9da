"""Corrupt files on one node are repaired from the others, without an operator."""

import os
import shutil

import pytest

from support.cluster import Cluster
from support.history_workload import HistoryWorkload
from support.kafka import Connection
from support.repair import (
    CONTROLLER,
    FIELDS,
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
    produce,
    wait_for_repair,
    wait_until_whole,
)
from support.two_gateways import WitnessedCluster, roles, wait_for_health
from support.waiting import wait_until

RATE = "leader.replication.throttled.rate"
NOT_LEADER_OR_FOLLOWER = 6


def fetch_error(node):
    wanted = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
    topics = [{"topic": TOPIC, "partitions": [wanted]}]
    with Connection(node.bootstrap) as connection:
        response = connection.ask(
            "Fetch", 4, replica_id=-1, max_wait_ms=0, min_bytes=0, max_bytes=1 << 20, topics=topics
        )
    return response.responses[0].partitions[0].error_code


@pytest.mark.default
def test_a_leader_that_reads_a_corrupt_batch_hands_over_and_is_repaired(make_cluster):
    cluster = filled(make_cluster, NO_SCRUB)
    leader = cluster.leader(TOPIC)
    # The restart empties its cache, and the election makes it the leader again.
    leader.stop()
    flip_batch(leader)
    cluster.start(leader)
    lead_with(cluster, leader)
    assert fetch_error(leader) == NOT_LEADER_OR_FOLLOWER
    wait_for_repair(leader)
    assert leader.metrics().total("sluice_cluster_repairs_total", kind="log") == 1
    assert "replica is corrupt" in leader.log()
    assert "repaired the replica from its leader" in leader.log()
    assert "repaired: 1 log" in leader.status_text()
    assert_intact(cluster)


def lead_with(cluster, node):
    """Elects the preferred leader, which must be `node`."""

    def leads():
        cluster.ask("ElectLeaders", 1, election_type=0, topic_partitions=None, timeout_ms=5000)
        return cluster.leader(TOPIC) is node

    wait_until(leads, f"{node} to lead")


@pytest.mark.parametrize("field", FIELDS)
def test_the_scrub_finds_a_flipped_bit_in_any_field(make_cluster, field):
    cluster = filled(make_cluster, SCRUB)
    follower = cluster.others(cluster.leader(TOPIC))[0]
    flip_batch(follower, field)
    wait_for_repair(follower)
    assert_intact(cluster)


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("finder", ["scrub", "recovery"])
def test_one_of_two_replicas_is_repaired(make_cluster, role, finder):
    cluster = filled(make_cluster, SCRUB, factor=2)
    leader = cluster.leader(TOPIC)
    replicas = map(cluster.node, cluster.partitions(TOPIC)[0].replicas)
    victim = next(node for node in replicas if (node is leader) == (role == "leader"))
    if finder == "scrub":
        flip_batch(victim)
    else:
        victim.stop()
        files(victim)[1].unlink()
        cluster.start(victim)
    wait_for_repair(victim)
    assert_intact(cluster)


def test_the_only_healthy_replica_repairs_the_other_two(make_cluster):
    cluster = filled(make_cluster, SCRUB)
    leader = cluster.leader(TOPIC)
    follower, healthy = cluster.others(leader)
    wait_until(lambda: len(healthy.stored_batches(TOPIC, 0)) == RECORDS, "the last record")
    for node in (leader, follower):
        node.pause()
    for node in (leader, follower):
        flip_batch(node)
    for node in (leader, follower):
        node.resume()
    for node in (leader, follower):
        wait_for_repair(node)
    assert_intact(cluster)


@pytest.mark.parametrize("what", ["segment", "checkpoint"])
@pytest.mark.parametrize("kind", [Cluster, WitnessedCluster])
def test_a_node_with_two_shards_is_repaired_also_beside_a_witness(make_cluster, kind, what):
    cluster = filled(make_cluster, {**SCRUB, "shards": 2}, kind=kind)
    wait_until_whole(cluster)
    node = cluster.leader(TOPIC)
    if what == "segment":
        flip_batch(node)
        wait_for_repair(node)
    else:
        node.stop()
        corrupt_directory(node, "journal/shard-001/checkpoint")
        node.spawn()
        wait_until(lambda: "set the corrupt data directory aside" in node.log(), "the rebuild")
    assert_intact(cluster)


def filled_on(faulty_disk, make_cluster):
    """A filled cluster, and its node whose data is on this disk."""
    cluster = make_cluster(settings=SCRUB, start=False)
    node = cluster.nodes[1]
    node.data_dir = faulty_disk.mount / "data"
    node.settings["data.dir"] = str(node.data_dir)
    cluster.start()
    return fill(cluster), node


@pytest.mark.parametrize("ending", ["stop", "kill"])
@pytest.mark.parametrize(("suffix", "position"), [("log", 0), ("log", -1), ("index", 0)])
def test_a_log_that_the_disk_cannot_read_is_repaired(
    faulty_disk, make_cluster, suffix, position, ending
):
    cluster, node = filled_on(faulty_disk, make_cluster)
    getattr(node, ending)()
    path = files(node, suffix=suffix)[position]
    faulty_disk.tell(f"fail read always {path.relative_to(faulty_disk.mount)}")
    cluster.start(node)
    if suffix == "index":
        wait_for_repair(node, "repaired_indexes")
    else:
        wait_for_repair(node)
        assert "(os error 5)" in node.log()
    assert_intact(cluster)


@pytest.mark.parametrize("name", ["checkpoint", "ring-0000.journal"])
def test_a_journal_that_the_disk_cannot_read_leads_to_a_rebuild(faulty_disk, make_cluster, name):
    cluster, node = filled_on(faulty_disk, make_cluster)
    node.stop()
    faulty_disk.tell(f"fail read always journal/shard-000/{name}")
    node.spawn()
    wait_until(lambda: "the data directory is corrupt" in node.log(), "the recovery to fail")
    faulty_disk.tell("heal")
    wait_until_whole(cluster)
    (rebuild,) = node.admin_json("/cluster")["repair"]["rebuilds"]
    assert "(os error 5)" in rebuild["reason"]
    assert_intact(cluster)


@pytest.mark.parametrize("suffix", ["index", "timeindex"])
def test_a_corrupt_index_is_rebuilt_from_its_segment(make_cluster, suffix):
    cluster = filled(make_cluster, SCRUB)
    node = cluster.nodes[0]
    path = files(node, suffix=suffix)[0]
    sound = path.read_bytes()
    assert node.admin_json("/cluster")["repair"]["repaired_indexes"] == 0
    flip(path, 7)
    wait_for_repair(node, "repaired_indexes")
    assert path.read_bytes() == sound
    assert node.admin_json("/cluster")["repair"]["repaired_logs"] == 0


@pytest.mark.parametrize("finder", ["scrub", "replay", "recovery"])
def test_the_log_of_the_controller_is_repaired_also_on_the_founder(make_cluster, finder):
    cluster = filled(make_cluster, SCRUB if finder == "scrub" else NO_SCRUB)
    founder = cluster.nodes[0]
    founder.stop()
    (segment,) = files(founder, CONTROLLER)
    if finder == "scrub":
        cluster.start(founder)
    if finder == "recovery":
        segment.unlink()
    else:
        flip(segment, 70)
    cluster.start()
    wait_for_repair(founder)
    cluster.create_topic("later")
    assert_intact(cluster)


@pytest.mark.parametrize("name", ["checkpoint", "ring-0000.journal"])
def test_the_scrub_repairs_a_journal_or_checkpoint_before_a_crash_needs_it(make_cluster, name):
    cluster = filled(make_cluster, SCRUB)
    node = cluster.nodes[1]
    if name == "checkpoint":
        node.stop()
        cluster.start(node)
    flip(node.data_dir / "journal/shard-000" / name, 60)
    wait_for_repair(node, "repaired_journals")
    node.kill()
    cluster.start(node)
    assert node.admin_json("/cluster")["repair"]["rebuilds"] == []
    assert_intact(cluster)


DIRECTORY_FAULTS = [
    pytest.param("journal/shard-000/checkpoint", marks=pytest.mark.default),
    "journal/shard-000/ring-0000.journal",
    "journal/layout",
    "sluice.meta",
    "no journal",
]


@pytest.mark.parametrize("what", DIRECTORY_FAULTS)
def test_a_node_that_has_lost_its_votes_rebuilds_its_directory(make_cluster, what):
    cluster = filled(make_cluster, NO_SCRUB)
    node, old_id = cluster.nodes[0], cluster.nodes[0].node_id
    wait_until_whole(cluster)
    node.kill() if what.endswith(".journal") else node.stop()
    corrupt_directory(node, what)
    node.spawn()
    wait_until_whole(cluster)
    assert node.node_id != old_id
    (rebuild,) = node.admin_json("/cluster")["repair"]["rebuilds"]
    assert rebuild["reason"]
    assert not rebuild["has_logs"]
    assert node.metrics().total("sluice_cluster_rebuilds") == 1
    assert_intact(cluster)


def test_a_corrupt_directory_is_untouched_until_the_others_are_healthy(make_cluster):
    cluster = filled(make_cluster, NO_SCRUB)
    node, absent = cluster.nodes[1:]
    cluster.create_topic("single", replicas=[node.node_id])
    produce(cluster, [0], "single")
    node.stop()
    absent.stop()
    corrupt_directory(node, "journal/shard-000/checkpoint")
    before = files(node)
    node.spawn()
    wait_until(lambda: "it reaches no majority" in node.log(), "the node to wait")
    assert files(node) == before
    absent.spawn()
    wait_until(lambda: "set the corrupt data directory aside" in node.log(), "the rebuild")
    kept = [path.name.split("~")[0] for path in node.data_dir.glob("corrupt/1/logs/*")]
    assert kept == ["single-0"]


def test_a_third_node_that_is_corrupt_before_it_has_a_vote_is_rebuilt(make_cluster):
    cluster = make_cluster(start=False)
    first, second, third = cluster.nodes
    for node in cluster.nodes:
        node.seeds = node.seeds[:2]
    first.settings[RATE] = 100_000
    cluster.start(first, second)
    wait_until(lambda: roles(first)[2] == "standby", "a standby")
    fill(cluster)
    # From now on a new replica needs a copy, which the throttle delays.
    cluster.cli("topic", "trim", TOPIC, "--offset", 1)
    cluster.start(third)
    third.stop()
    assert cluster.partitions(TOPIC)[0].in_sync != [1, 2, 3]
    corrupt_directory(third, "journal/shard-000/checkpoint")
    third.spawn()
    wait_until(lambda: "set the corrupt data directory aside" in third.log(), "the rebuild")
    wait_for_health(first, healthy=True, failures_tolerated=1)


def test_a_disk_that_keeps_corrupting_data_loses_its_leaderships(make_cluster):
    cluster = filled(make_cluster, SCRUB)
    node = cluster.nodes[2]
    cluster.create_topic("other", replicas=[3, 1, 2])
    wait_until(lambda: cluster.leader("other") is node, "the preferred replica to lead")
    for count in (1, 2, 3):
        flip_batch(node)
        wait_for_repair(node, count=count)
    cluster.leader("other", among=cluster.others(node))
    assert node.metrics().total("sluice_cluster_disk_failing") == 1
    assert "the disk keeps corrupting data" in node.status_text()
    assert_intact(cluster)


def test_a_node_with_a_full_disk_loses_its_leaderships(make_cluster, tmp_path):
    cluster = make_cluster(disks=True)
    cluster.create_topic("history", partitions=3)
    node = cluster.leader("history")
    with HistoryWorkload(cluster, "history") as workload:
        workload.wait_for_progress()
        ballast = cluster.disks[node.index].mount / "ballast"
        with ballast.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(ballast).free - (1 << 20))
        cluster.leader("history", among=cluster.others(node))
        workload.wait_for_progress()
        ballast.unlink()
        wait_until_whole(cluster)
        print(workload.judge(tmp_path))


def test_clients_notice_nothing_of_repairs_under_load(make_cluster, tmp_path):
    cluster = make_cluster(settings=SCRUB)
    cluster.create_topic("history")
    with HistoryWorkload(cluster, "history") as workload:
        for node in cluster.nodes:
            workload.wait_for_progress()
            # A clean stop moves the small batches from the journal to a segment.
            node.stop()
            flip(files(node, "history")[0], 70)
            cluster.start(node)
            wait_for_repair(node)
            cluster.wait_until_in_sync("history")
        print(workload.judge(tmp_path))
    assert workload.client_errors == []
    cluster.assert_replicas_identical("history")
