"""The workload and the checker together, on a broker that loses data and on Apache Kafka."""

import shutil

import pytest

from support.history_workload import HistoryWorkload
from support.kafka_cluster import KafkaCluster


@pytest.mark.default
def test_a_broker_that_returns_to_a_backup_is_caught(make_cluster, tmp_path):
    cluster = make_cluster(1, start=False)
    node = cluster.nodes[0]
    node.seeds = []
    cluster.start()
    cluster.create_topic("history", partitions=2)
    with HistoryWorkload(cluster, "history") as workload:
        workload.wait_for_progress()
        node.stop()
        shutil.copytree(node.data_dir, tmp_path / "backup")
        cluster.start()
        workload.wait_for_progress(50)
        node.stop()
        shutil.rmtree(node.data_dir)
        (tmp_path / "backup").rename(node.data_dir)
        workload.stop_writing(abandon=True)
        cluster.start()
        with pytest.raises(AssertionError, match="lost write"):
            workload.check_history(tmp_path)


def test_apache_kafka_passes_with_its_leader_killed(make_cluster, tmp_path):
    cluster = make_cluster(kind=KafkaCluster)
    cluster.create_topic("history", partitions=3)
    with HistoryWorkload(cluster, "history") as workload:
        workload.wait_for_progress()
        cluster.leader("history").kill()
        workload.wait_for_progress()
        cluster.heal()
        print(workload.judge(tmp_path))
