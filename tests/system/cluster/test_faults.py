"""Nodes in network namespaces under kills, pauses, partitions and power cuts, judged by history."""

import os
import time

import pytest
from confluent_kafka import Producer

from support import wait_until
from support.history_workload import CLIENT_SETTINGS, HistoryWorkload
from support.kafka import Connection, Record, batch

TOPIC = "history"
NOT_LEADER_OR_FOLLOWER = 6
CYCLES = int(os.environ.get("CLUSTER_CYCLES", 12))


def minority(cluster, chance):
    """As many nodes as may fail, with a partition's leader first."""
    leader = cluster.leader(TOPIC, chance.randrange(3))
    return [leader, *chance.sample(cluster.others(leader), (len(cluster.nodes) - 3) // 2)]


# Each fault returns whether a connected majority remains, so that clients must make progress.


def kill(cluster, chance):
    for node in minority(cluster, chance):
        node.kill()
    return True


def kill_majority(cluster, chance):
    for node in cluster.others(*minority(cluster, chance)):
        node.kill()
    return False


def pause(cluster, chance):
    for node in minority(cluster, chance):
        node.pause()
    return True


def isolate(cluster, chance):
    cluster.isolate(*minority(cluster, chance), from_clients=chance.random() < 0.3)
    return True


def one_way(cluster, chance):
    nodes = minority(cluster, chance)
    sides = [nodes, cluster.others(*nodes)]
    chance.shuffle(sides)
    cluster.drop(*sides)
    return True


def cut_one_link(cluster, chance):
    """Two nodes cannot reach each other, and both reach the rest."""
    one = minority(cluster, chance)[0]
    other = chance.choice(cluster.others(one))
    cluster.drop([one], [other])
    cluster.drop([other], [one])
    return True


def isolate_all(cluster, chance):
    for node in cluster.nodes:
        cluster.isolate(node)
    return False


def cut_power_of_all(cluster, chance):
    cluster.cut_power()
    return False


def cut_power_of_leader(cluster, chance):
    cluster.cut_power(*minority(cluster, chance))
    return True


FAULTS = [
    kill,
    kill_majority,
    pause,
    isolate,
    one_way,
    cut_one_link,
    isolate_all,
    cut_power_of_all,
    cut_power_of_leader,
]


def run_faults(cluster, faults, chance, directory):
    cluster.create_topic(TOPIC, 3, len(cluster.nodes), {"min.insync.replicas": 2})
    with HistoryWorkload(cluster, TOPIC, rate=100) as workload:
        for fault in faults:
            workload.wait_for_progress()
            print(f"{time.strftime('%T', time.gmtime())} {fault.__name__}")
            keeps_majority = fault(cluster, chance)
            # Some faults end before anybody has noticed them, others in the middle of an election.
            time.sleep(chance.uniform(0, 3))
            if keeps_majority and chance.random() < 0.7:
                workload.wait_for_progress()
            cluster.heal()
        print(workload.judge(directory))
    assert workload.client_errors == []
    cluster.assert_replicas_identical(TOPIC)


@pytest.mark.parametrize("fault", FAULTS)
def test_one_kind_of_fault_again_and_again(make_cluster, seeded, tmp_path, fault):
    cluster = make_cluster(namespaces=True, disks="power" in fault.__name__)
    run_faults(cluster, [fault] * CYCLES, seeded, tmp_path)


@pytest.mark.parametrize(("count", "shards"), [(3, 2), (5, 1)])
def test_all_faults_in_random_order(make_cluster, seeded, tmp_path, count, shards):
    settings = {"shards": shards, "offsets.topic.replication.factor": count}
    cluster = make_cluster(count, settings, namespaces=True, disks=True)
    faults = FAULTS * max(1, CYCLES // 3)
    seeded.shuffle(faults)
    run_faults(cluster, faults, seeded, tmp_path)


def test_a_leader_that_is_cut_off_does_not_call_a_later_epoch_unknown(make_cluster):
    """That response would make a consumer that has read from its successor reset its position."""
    cluster = make_cluster(namespaces=True)
    cluster.create_topic(TOPIC)
    leader = cluster.leader(TOPIC)
    epoch = cluster.partitions(TOPIC, leader)[0].epoch
    wanted = {"partition": 0, "current_leader_epoch": -1, "leader_epoch": epoch + 1}
    fields = {"replica_id": -1, "topics": [{"topic": TOPIC, "partitions": [wanted]}]}

    def ask():
        result = cluster.ask("OffsetForLeaderEpoch", 3, leader, **fields).topics[0].partitions[0]
        return result.error_code, result.end_offset

    assert ask() == (0, -1)
    cluster.isolate(leader)
    assert ask() == (NOT_LEADER_OR_FOLLOWER, -1)


def test_a_minority_takes_no_writes_and_its_clients_find_the_majority(make_cluster):
    cluster = make_cluster(namespaces=True)
    cluster.create_topic(TOPIC)
    leader = cluster.leader(TOPIC)
    settings = {"bootstrap.servers": leader.bootstrap, "enable.idempotence": True}
    producer = Producer(CLIENT_SETTINGS | settings)
    producer.produce(TOPIC, b"before")
    assert producer.flush(120) == 0
    cluster.isolate(leader)
    with Connection(leader.bootstrap) as connection:
        assert connection.try_produce(TOPIC, 0, batch([Record(None, b"lost", 1)])).error_code != 0
    wait_until(lambda: not leader.is_ready(), "/readyz of the minority to fail")
    assert all(node.is_ready() for node in cluster.others(leader))
    producer.produce(TOPIC, b"during")
    assert producer.flush(120) == 0
    cluster.heal()
    cluster.wait_until_in_sync(TOPIC)
    assert [record.value for record in cluster.read(TOPIC)] == [b"before", b"during"]
    cluster.assert_replicas_identical(TOPIC)
