"""Elections and protocol versions of a cluster."""

from support import wait_until
from support.kafka import OwnerConnection

PREFERRED_LEADER_NOT_AVAILABLE, ELECTION_NOT_NEEDED = 80, 84


def wait_for_version(cluster, version):
    node = cluster.live()[0]
    wait_until(lambda: node.admin_json("/cluster")["protocol_version"] == version, "the version")


def elect(cluster, topic, via=None):
    wanted = [{"topic": topic, "partitions": [0]}]
    with OwnerConnection((via or cluster.live()[0]).bootstrap) as connection:
        response = connection.ask("ElectLeaders", 2, election_type=0, topic_partitions=wanted)
    return response.replica_election_results[0].partition_result[0].error_code


def lead_from_preferred(cluster, topic):
    wait_until(lambda: elect(cluster, topic) == ELECTION_NOT_NEEDED, "the preferred leader")
    cluster.wait_until_in_sync(topic)
    return cluster.node(cluster.partitions(topic)[0].replicas[0])
