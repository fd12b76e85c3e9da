"""Changes of the catalog through every node of a cluster."""

from concurrent.futures import ThreadPoolExecutor

from support import wait_until
from support.kafka import LATEST, Connection

TOPIC_ALREADY_EXISTS = 36
NAMES = [f"t{number}" for number in range(12)]


def create(kafka, name, partitions=1):
    topic = {"name": name, "num_partitions": partitions, "replication_factor": -1}
    topics = [topic | {"assignments": [], "configs": []}]
    return kafka.ask("CreateTopics", 5, topics=topics, timeout_ms=60_000).topics[0].error_code


def producer_id(cluster, node):
    def ask():
        fields = {"transactional_id": None, "transaction_timeout_ms": 60_000}
        response = cluster.ask("InitProducerId", 1, node, **fields)
        return response if response is not None and response.error_code == 0 else None

    return wait_until(ask, f"a producer id from {node}").producer_id


def test_racing_creations_succeed_once(make_cluster):
    cluster = make_cluster(settings={"shards": 2, "memory": "256M"})

    def create_all(node):
        with Connection(node.bootstrap) as kafka:
            return [create(kafka, name) for name in NAMES]

    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(create_all, cluster.nodes))
    for codes in zip(*results, strict=True):
        assert sorted(codes) == [0, TOPIC_ALREADY_EXISTS, TOPIC_ALREADY_EXISTS]
    for name in NAMES:
        cluster.wait_until_in_sync(name)
    preferred = [cluster.partitions(name)[0].replicas[0] for name in NAMES]
    assert set(preferred) == {1, 2, 3}


def test_a_created_topic_has_leaders(make_cluster):
    cluster = make_cluster()
    for node in cluster.nodes:
        name = f"via-{node.node_id}"
        with Connection(node.bootstrap) as kafka:
            assert create(kafka, name, 3) == 0
        for index, state in enumerate(cluster.partitions(name, node)):
            with Connection(cluster.node(state.leader).bootstrap) as leader:
                assert leader.offset(name, index, LATEST) == 0


def test_producer_ids_are_unique_over_nodes_and_restarts(make_cluster):
    cluster = make_cluster()
    ids = [producer_id(cluster, node) for node in cluster.nodes]
    for victim in cluster.nodes:
        victim.kill()
        ids += [producer_id(cluster, node) for node in cluster.live()]
        cluster.start(victim)
        ids.append(producer_id(cluster, victim))
    assert len(set(ids)) == len(ids)


def test_a_node_that_was_away_applies_what_it_missed(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("t")
    away = cluster.nodes[0]
    away.kill()
    cluster.leader("t")
    wait_until(lambda: cluster.cli("topic", "delete", "t", check=False).returncode == 0, "deletion")
    cluster.create_topic("t", 2)
    cluster.start(away)
    wait_until(lambda: len(cluster.partitions("t", away)) == 2, "the new topic")
    cluster.wait_until_in_sync("t")
    ids = {
        str(cluster.ask("Metadata", 12, node, topics=None).topics[0].topic_id)
        for node in cluster.nodes
    }
    assert len(ids) == 1


def test_five_nodes_keep_their_controller_without_two(make_cluster):
    cluster = make_cluster(5)

    def voters():
        return sum(one["voter"] for one in cluster.nodes[4].admin_json("/cluster")["members"])

    wait_until(lambda: voters() == 5, "five voters")
    # Its commit follows that of the voter set.
    cluster.create_topic("before")
    for node in cluster.nodes[:2]:
        node.kill()
    with Connection(cluster.nodes[4].bootstrap) as kafka:
        wait_until(lambda: create(kafka, "t") in (0, TOPIC_ALREADY_EXISTS), "the creation")
    assert sorted(cluster.partitions("t", cluster.nodes[4])[0].replicas) == [3, 4, 5]
