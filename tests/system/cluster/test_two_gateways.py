"""Two gateways with a witness or alone, and the recovery after the loss of a majority."""

import json
import shutil
import socket

import pytest
from kafka.record.util import calc_crc32c

from support import PATIENCE_SECONDS, wait_until
from support.cluster import Node
from support.damage import damage
from support.history_workload import HistoryWorkload
from support.kafka import Connection, Record, batch
from support.two_gateways import WitnessedCluster, health, roles, wait_for_health

REFUSED = 2


def send(cluster, topic, *values):
    return cluster.produce(topic, 0, batch(Record(None, value, -1) for value in values))


def values(cluster, topic):
    return [record.value for record in cluster.read(topic)]


def witnessed(make_cluster, **options):
    cluster = make_cluster(kind=WitnessedCluster, **options)
    wait_for_health(cluster.nodes[0], healthy=True, failures_tolerated=1)
    return cluster


def pair(make_cluster, role="standby", **options):
    cluster = make_cluster(2, **options)
    for node in cluster.nodes:
        wait_until(lambda via=node: roles(via) == {1: "data", 2: role}, f"a {role}")
    return cluster


def kill(node, seen_from):
    node.kill()
    wait_until(lambda: node.node_id in health(seen_from)["nodes_down"], f"{node} to be down")


@pytest.mark.default
def test_a_witness_gives_a_gateway_what_it_missed_when_the_other_is_lost(make_cluster):
    cluster = witnessed(make_cluster)
    first, second, witness = cluster.nodes
    cluster.create_topic("t")
    assert roles(first) == {1: "data", 2: "data", 3: "witness"}
    assert (cluster.brokers(), sorted(cluster.partitions("t")[0].replicas)) == ({1, 2}, [1, 2])
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((witness.host, witness.kafka_port))
    second.kill()
    send(cluster, "t", b"missed")
    wait_for_health(first, healthy=False, failures_tolerated=0, critical_nodes=[1, 3])
    first.kill()
    witness.kill()
    cluster.start(second, witness)
    send(cluster, "t", b"later")
    assert values(cluster, "t") == [b"missed", b"later"]


@pytest.mark.parametrize("shards", [1, 2])
def test_each_of_the_three_fails_under_load_without_a_loss(make_cluster, tmp_path, shards):
    cluster = witnessed(make_cluster, settings={"shards": shards})
    cluster.create_topic("history", partitions=4, factor=2)
    with HistoryWorkload(cluster, "history") as workload:
        for node in cluster.nodes * 2:
            workload.wait_for_progress()
            node.kill()
            workload.wait_for_progress()
            cluster.heal()
            wait_for_health(cluster.nodes[0], healthy=True, failures_tolerated=1)
        print(workload.judge(tmp_path))
    assert workload.client_errors == []
    print("peak resident bytes of the witness:", cluster.witness.peak_resident_bytes())
    assert cluster.witness.admin_json("/cluster")["members"][2]["leaders"] == 0
    wait_until(lambda: cluster.witness.record_bytes("history") == 0, "an empty witness")
    cluster.assert_replicas_identical("history")


def test_a_full_witness_keeps_writes_going_and_health_reports_a_single_copy(make_cluster):
    cluster = make_cluster(kind=WitnessedCluster, start=False)
    first, second, witness = cluster.nodes
    witness.settings["storage.bytes.max"] = "20M"
    cluster.start()
    wait_for_health(first, healthy=True, failures_tolerated=1)
    cluster.create_topic("t")
    second.kill()
    sent = [b"%d" % number + bytes(500_000) for number in range(120)]
    for value in sent:
        send(cluster, "t", value)

    def has_single_copy():
        return any("single copy" in problem for problem in health(first)["problems"])

    wait_until(has_single_copy, "health to report a single copy")
    print("peak resident bytes of the witness:", witness.peak_resident_bytes())
    witness.kill()
    cluster.start(witness)
    send(cluster, "t", b"last")
    assert has_single_copy()
    cluster.start(second)
    wait_for_health(first, healthy=True, failures_tolerated=1)
    first.kill()
    assert values(cluster, "t") == [*sent, b"last"]


def test_a_directory_keeps_its_role_and_a_witness_founds_nothing(make_cluster):
    cluster = witnessed(make_cluster)
    first, _, witness = cluster.nodes
    refusal = witness.cli("cluster", "recover", "--force", check=False)
    assert "is a witness" in refusal.stderr
    for node in cluster.nodes:
        node.stop()
    assert first.try_start("--witness") == REFUSED
    assert "start it without --witness" in first.log().splitlines()[-1]
    Node.spawn(witness)
    assert witness.process.wait(PATIENCE_SECONDS) == REFUSED
    assert "start it with --witness" in witness.log().splitlines()[-1]
    shutil.rmtree(witness.data_dir)
    witness.seeds = [witness.rpc_address]
    assert witness.try_start() == REFUSED
    assert "list a data node first" in witness.log().splitlines()[-1]


@pytest.mark.default
def test_a_standby_is_promoted_by_a_command_that_names_the_loss_and_bars_the_other(make_cluster):
    cluster = pair(make_cluster)
    first, second = cluster.nodes
    cluster.create_topic("t", configs={"min.insync.replicas": 2})
    send(cluster, "t", b"on both")
    found = wait_for_health(first, healthy=True, failures_tolerated=0, critical_nodes=[1])
    assert "may lose the newest records" in found["survives"]
    assert "node 1" in second.cli("cluster", "promote", "--force", check=False).stderr
    kill(second, first)
    cluster.create_topic("late")
    send(cluster, "late", b"on one")
    first.kill()
    second.start()
    assert not second.is_ready()
    shown = second.cli("cluster", "promote", "--output", "json", check=False)
    plan = json.loads(shown.stdout)
    assert (shown.returncode, plan["barred_nodes"]) == (1, [1])
    assert plan["partitions"] == [
        {"partition": "t-0", "end_offset": 1, "may_be_lost": "records from offset 1 on"}
    ]
    assert not second.is_ready()
    second.cli("cluster", "promote", "--force")
    send(cluster, "t", b"promoted")
    assert values(cluster, "t") == [b"on both", b"promoted"]
    assert first.try_start() == REFUSED
    assert "node 1 was removed" in first.log().splitlines()[-1]


def test_a_restored_primary_does_not_lead_without_what_its_standby_has(make_cluster, tmp_path):
    cluster = pair(make_cluster)
    first, second = cluster.nodes
    cluster.create_topic("t", configs={"min.insync.replicas": 2})
    send(cluster, "t", b"early")
    first.pause()
    shutil.copytree(first.data_dir, tmp_path / "image")
    first.resume()
    send(cluster, "t", b"late")
    first.kill()
    second.kill()
    shutil.rmtree(first.data_dir)
    shutil.copytree(tmp_path / "image", first.data_dir)
    first.spawn()
    second.spawn()

    def advice():
        return "promote the standby" in first.status_text()

    wait_until(advice, "the advice")
    kill(first, second)
    second.cli("cluster", "promote", "--force")
    assert values(cluster, "t") == [b"early", b"late"]


def test_a_primary_with_a_corrupt_journal_advises_a_promotion(make_cluster):
    cluster = pair(make_cluster)
    first, second = cluster.nodes
    cluster.create_topic("t", configs={"min.insync.replicas": 2})
    send(cluster, "t", b"on both")
    kill(first, second)
    for file in (first.data_dir / "journal").rglob("*"):
        if file.is_file():
            file.write_bytes(b"corrupt")
    first.spawn()

    def advises(node):
        return "promote the standby" in node.status_text()

    wait_until(lambda: advises(first) and advises(second), "the advice")
    first.kill()
    second.cli("cluster", "promote", "--force")
    assert values(cluster, "t") == [b"on both"]


def test_a_primary_with_a_torn_write_goes_on_without_its_standby(make_cluster):
    cluster = pair(make_cluster)
    first, second = cluster.nodes
    cluster.create_topic("t")
    send(cluster, "t", b"early")
    second.kill()
    first.kill()
    damage(first.data_dir / "heads/shard-000", "flipped", 30)
    first.start()
    send(cluster, "t", b"late")
    assert values(cluster, "t") == [b"early", b"late"]
    assert "the journal head is corrupt" in first.log()


def test_a_primary_that_was_only_paused_stops_after_a_promotion_and_returns_empty(make_cluster):
    cluster = pair(make_cluster)
    first, second = cluster.nodes
    cluster.create_topic("t", configs={"min.insync.replicas": 2})
    send(cluster, "t", b"one")
    first.pause()
    wait_for_health(second, nodes_down=[1])
    second.cli("cluster", "promote", "--force")
    send(cluster, "t", b"two")
    first.resume()
    assert first.process.wait(PATIENCE_SECONDS) == 1
    assert "node 1 was removed" in first.log().splitlines()[-1]
    cluster.wipe(first)
    cluster.start(first)
    wait_until(lambda: roles(second) == {2: "data", 3: "standby"}, "a new standby")
    wait_for_health(second, healthy=True, critical_nodes=[2])
    cluster.assert_replicas_identical("t")


def test_a_wiped_standby_is_replaced_by_a_standby(make_cluster):
    cluster = pair(make_cluster)
    first, second = cluster.nodes
    cluster.create_topic("t")
    send(cluster, "t", b"one")
    cluster.wipe(second)
    cluster.start(second)
    wait_until(lambda: roles(first) == {1: "data", 3: "standby"}, "a new standby")
    wait_for_health(first, healthy=True, critical_nodes=[1])
    cluster.assert_replicas_identical("t")


def test_a_wiped_witness_and_a_wiped_gateway_are_replaced(make_cluster):
    cluster = witnessed(make_cluster)
    first, second, witness = cluster.nodes
    cluster.create_topic("t")
    sent = [b"%d" % number for number in range(15_000)]
    send(cluster, "t", *sent)
    for node in (witness, second):
        cluster.wipe(node)
        cluster.start(node)
        wait_for_health(first, healthy=True, failures_tolerated=1)
    assert roles(first) == {1: "data", 4: "witness", 5: "data"}
    first.kill()
    assert values(cluster, "t") == sent


def test_two_voters_stop_at_either_failure_and_lose_nothing(make_cluster):
    cluster = pair(make_cluster, "partner", settings={"cluster.two.voters": True})
    cluster.create_topic("t", replicas=[1, 2])
    first, second = cluster.nodes
    wait_for_health(first, healthy=True, failures_tolerated=0, critical_nodes=[1, 2])
    send(cluster, "t", b"one")
    kill(second, first)
    with Connection(first.bootstrap) as kafka, pytest.raises(AssertionError):
        kafka.produce("t", 0, batch([Record(None, b"refused", -1)]))
    first.kill()
    second.start()
    assert "nothing" in second.cli("cluster", "recover", "--force").stdout
    assert values(cluster, "t") == [b"one"]


def test_a_witness_that_joins_later_makes_a_standby_vote(faulty_disk, make_cluster):
    """The primary is needed until the new voter set is committed, which slow disks delay."""
    cluster = make_cluster(kind=WitnessedCluster, start=False)
    first, second, witness = cluster.nodes
    for node in (second, witness):
        node.data_dir = faulty_disk.mount / f"data-{node.node_id}"
        node.settings["data.dir"] = str(node.data_dir)
    for node in cluster.nodes:
        node.seeds = node.seeds[:2]
    cluster.start(first, second)
    wait_until(lambda: roles(first)[2] == "standby", "a standby")
    cluster.create_topic("t")
    send(cluster, "t", b"one")
    faulty_disk.tell("slow 150000 0 0")
    witness.spawn()
    wait_for_health(first, healthy=True, failures_tolerated=1)
    first.kill()
    faulty_disk.tell("slow 0 0 0")
    send(cluster, "t", b"two")
    assert values(cluster, "t") == [b"one", b"two"]
    wait_until(lambda: second.admin_json("/cluster")["controller"] in (2, 3), "a new controller")


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_survivor_of_three_is_recovered_and_grows_again(make_cluster, tmp_path, is_interrupted):
    cluster = make_cluster(settings={"shards": 2})
    first, survivor, third = cluster.nodes
    cluster.create_topic("history", partitions=4)
    cluster.create_topic("t", configs={"min.insync.replicas": 3})
    cluster.create_topic("elsewhere", replicas=[1])
    send(cluster, "t", b"kept")
    send(cluster, "elsewhere", b"lost")
    kill(first, survivor)
    assert "node 3" in survivor.cli("cluster", "recover", "--force", check=False).stderr
    kill(third, survivor)
    if is_interrupted:
        survivor.kill()
        mark_as_recovering(survivor)
        survivor.start()
    else:
        assert "ALL records" in survivor.cli("cluster", "recover", "--force").stdout
    wait_for_health(survivor, healthy=True)
    assert (values(cluster, "t"), values(cluster, "elsewhere")) == ([b"kept"], [])
    survivor.kill()
    cluster.start(survivor)
    for node in (first, third):
        assert node.try_start() == REFUSED
        cluster.wipe(node)
    cluster.start()
    wait_for_health(survivor, healthy=True, failures_tolerated=1)
    with HistoryWorkload(cluster, "history") as workload:
        workload.wait_for_progress()
        survivor.kill()
        workload.wait_for_progress()
        assert values(cluster, "t") == [b"kept"]
        cluster.heal()
        print(workload.judge(tmp_path))


def mark_as_recovering(node):
    """What a recovery stores first, as a power cut right after it would leave it."""
    file = node.data_dir / "sluice.progress"
    body = file.read_text().split("crc32c=")[0] + "recovering=true\n"
    file.write_text(f"{body}crc32c={calc_crc32c(body.encode()):08x}\n")
