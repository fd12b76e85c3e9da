"""Leaders that end, by SIGKILL or SIGTERM, under real clients on loopback."""

import pytest
from confluent_kafka import Consumer, Producer

from support import wait_until
from support.history_workload import CLIENT_SETTINGS, HistoryWorkload


@pytest.mark.default
@pytest.mark.promise
def test_a_killed_leader_loses_nothing(make_cluster, tmp_path):
    cluster = make_cluster()
    cluster.create_topic("history", partitions=3)
    with HistoryWorkload(cluster, "history") as workload:
        workload.wait_for_progress()
        cluster.leader("history").kill()
        workload.wait_for_progress()
        cluster.heal()
        print(workload.judge(tmp_path))
    assert workload.client_errors == []
    cluster.assert_replicas_identical("history")


@pytest.mark.parametrize("shards", [1, 2])
def test_a_rolling_restart_shows_no_error_to_clients(make_cluster, tmp_path, shards):
    cluster = make_cluster(settings={"shards": shards})
    cluster.create_topic("history", partitions=6)
    with HistoryWorkload(cluster, "history") as workload:
        for node in cluster.nodes * 2:
            workload.wait_for_progress()
            node.stop()
            workload.wait_for_progress()
            cluster.start(node)
            cluster.wait_until_in_sync("history")
        print(workload.judge(tmp_path))
    assert workload.client_errors == []
    cluster.assert_replicas_identical("history")


def test_a_group_keeps_its_members_and_offsets_when_its_coordinator_is_killed(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("orders", partitions=4)
    settings = CLIENT_SETTINGS | {"bootstrap.servers": cluster.bootstrap}
    producer = Producer(settings | {"enable.idempotence": True})
    group = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    assignments, received = [], []
    consumer = Consumer(settings | group)
    consumer.subscribe(["orders"], on_assign=lambda _, partitions: assignments.append(partitions))

    def exchange(consumer, numbers):
        for number in numbers:
            producer.produce("orders", b"%d" % number, partition=number % 4)
        assert producer.flush(120) == 0

        def has_all():
            received.extend(int(one.value()) for one in consumer.consume(100, 0.1))
            return len(received) >= numbers.stop

        wait_until(has_all, "the records")
        consumer.commit(asynchronous=False)

    for round_number in range(3):
        exchange(consumer, range(100 * round_number, 100 * round_number + 50))
        cluster.coordinator("billing").kill()
        exchange(consumer, range(100 * round_number + 50, 100 * round_number + 100))
        cluster.heal()
        cluster.wait_until_in_sync("__consumer_offsets")
        cluster.wait_until_in_sync("orders")
    assert len(assignments) == 1, "a failover of the coordinator needs no rebalance"
    consumer.close()
    cluster.coordinator("billing").kill()
    successor = Consumer(settings | group)
    successor.subscribe(["orders"])
    exchange(successor, range(300, 350))
    successor.close()
    assert sorted(received) == list(range(350))
