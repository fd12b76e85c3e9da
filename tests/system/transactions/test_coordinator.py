"""The coordinator beside the rest of the broker: upgrades, outages, limits and quotas."""

import contextlib
import threading
import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from support import wait_until
from support.kafka import Connection, Record, batch
from support.transactions import Transactor, values
from wire import ATTRIBUTES, TRANSACTIONAL, Wire, changed

COORDINATOR_NOT_AVAILABLE, NOT_ENOUGH_REPLICAS, TRANSACTIONAL_ID_AUTHORIZATION_FAILED = 15, 19, 53
INVALID_PRODUCER_ID_MAPPING, CONCURRENT_TRANSACTIONS = 49, 51
LAST_EPOCH = 32766
LIMITS = "sluice_limit_reached_total"

both_versions = pytest.mark.parametrize("version", [1, 2])


def coordinator_of(cluster, producer):
    port = producer.connection(producer.coordinator).socket.getpeername()[1]
    return next(node for node in cluster.nodes if node.bootstrap.endswith(f":{port}"))


def committed(producer, site, topic):
    producer.wait_until_stable(topic)
    return values(site.bootstrap, topic)


def produce_fields(producer, topic, sequence, value=b"v"):
    records = [Record(None, value, time.time_ns() // 10**6)]
    plain = batch(records, producer=(producer.producer_id, producer.epoch, sequence))
    flagged = changed(plain, [(ATTRIBUTES, ">h", TRANSACTIONAL)])
    data = [{"name": topic, "partition_data": [{"index": 0, "records": flagged}]}]
    return {"transactional_id": producer.name, "acks": -1, "timeout_ms": 30_000, "topic_data": data}


def code_of(response):
    return response.responses[0].partition_responses[0].error_code


@both_versions
def test_a_commit_reaches_a_partition_that_was_down_through_another_coordinator(
    make_cluster, version
):
    cluster = make_cluster()
    with Transactor(cluster.bootstrap, "id", version) as producer:
        assert producer.init() == 0
        coordinator = coordinator_of(cluster, producer)
        leader = cluster.others(coordinator)[0]
        cluster.create_topic("t", replicas=[leader.node_id])
        producer.write("t", ["kept"])
        leader.kill()
        producer.commit()
        wait_until(lambda: "cannot be finished" in coordinator.status_text(), "the warning")
        coordinator.kill()
        cluster.start(leader)
        assert committed(producer, cluster, "t") == ["kept"]


def test_no_batch_overtakes_one_that_was_refused_without_a_coordinator(make_cluster):
    cluster = make_cluster(settings={"offsets.topic.replication.factor": 1})
    with Transactor(cluster.bootstrap, "id", 1) as producer:
        assert producer.init() == 0
        coordinator = coordinator_of(cluster, producer)
        cluster.create_topic("t", replicas=[cluster.others(coordinator)[0].node_id])
        assert producer.add_partitions("t", 0) == 0
        leader = producer.connection(("t", 0))

        def produce(sequence):
            fields = produce_fields(producer, "t", sequence, str(sequence).encode())
            return code_of(leader.ask("Produce", 9, **fields))

        coordinator.kill()
        assert produce(0) == NOT_ENOUGH_REPLICAS
        cluster.start(coordinator)
        assert producer.add_partitions("t", 0) == 0
        assert produce(1) == NOT_ENOUGH_REPLICAS
        wait_until(lambda: produce(0) == 0, "the first batch")
        assert produce(1) == 0
        producer.commit()
        assert committed(producer, cluster, "t") == ["0", "1"]


@both_versions
def test_a_transaction_whose_coordinator_is_lost_for_good_is_aborted(make_cluster, version):
    cluster = make_cluster(settings={"offsets.topic.replication.factor": 1})
    with Transactor(cluster.bootstrap, "id", version) as producer:
        assert producer.init() == 0
        survivor = cluster.others(coordinator_of(cluster, producer))[0]
        cluster.create_topic("t", replicas=[survivor.node_id])
        producer.write("t", ["orphan"])
    for node in cluster.others(survivor):
        node.kill()
    wait_until(
        lambda: survivor.cli("cluster", "recover", "--force", check=False).returncode == 0,
        "the recovery",
    )
    with Transactor(survivor.bootstrap, "id", version) as producer:
        producer.write("t", ["next"])
        producer.commit()
        producer.wait_until_stable("t")
    assert values(survivor.bootstrap, "t") == ["next"]
    assert survivor.metrics().total(LIMITS, limit="transaction_orphan") == 1


def test_a_long_transaction_is_no_orphan_and_its_timeout_restarts(make_site):
    site = make_site("single")
    site.start()
    site.create_topic("t")
    with Transactor(site.bootstrap, "id") as producer:
        assert producer.init(timeout_ms=15_000) == 0
        producer.write("t", ["slow"])
        site.nodes[0].kill()
        time.sleep(5)
        site.start()
        # Two checks for orphans.
        time.sleep(11)
        producer.commit()
        assert committed(producer, site, "t") == ["slow"]


def test_ids_beyond_the_memory_are_refused_and_known_ones_go_on(make_site):
    site = make_site("single")
    node = site.nodes[0]
    node.settings |= {"memory": "130M", "shards": 1}
    site.start()
    site.create_topic("t")
    with Transactor(site.bootstrap, "first") as producer:
        assert producer.init() == 0
        wire, codes = producer.connection(producer.coordinator), []
        for first in range(0, 5000, 50):
            for number in range(first, first + 50):
                fields = {"transactional_id": f"{number:<2000}", "transaction_timeout_ms": 1000}
                wire.send("InitProducerId", 4, **fields)
            codes += [wire.receive("InitProducerId", 4)[0].error_code for _ in range(50)]
        assert set(codes) == {0, COORDINATOR_NOT_AVAILABLE}
        print(f"{codes.count(0)} ids")
        assert 2000 < codes.count(0) < 4000
        producer.write("t", ["served"])
        producer.commit()
        assert committed(producer, site, "t") == ["served"]
    assert node.metrics().total("sluice_transactional_ids_bytes") < 9e6
    wait_until(lambda: "transactional ids is exhausted" in node.status_text(), "the warning")


def test_a_quota_counts_aborted_bytes_and_does_not_delay_the_end(make_site):
    site = make_site("single")
    site.start()
    site.create_topic("t")
    entity = [{"entity_type": "client-id", "entity_name": None}]
    rate = [{"key": "producer_byte_rate", "value": 1000.0, "remove": False}]
    altered = site.ask("AlterClientQuotas", 1, entries=[{"entity": entity, "ops": rate}])
    assert altered.entries[0].error_code == 0
    with Transactor(site.bootstrap, "id") as producer:
        assert producer.init() == 0
        wire = producer.connection(producer.coordinator)
        response = wire.ask("Produce", 12, **produce_fields(producer, "t", 0, bytes(600_000)))
        assert code_of(response) == 0 and response.throttle_time_ms > 300_000
        assert wire.ask("EndTxn", 5, committed=False, **producer.identity()).error_code == 0


def raise_epoch(producer, address, epoch):
    """InitProducerId on many connections at once, so that the requests share their flushes."""
    fields = {"transactional_id": producer.name, "transaction_timeout_ms": 60_000}
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(address)) for _ in range(50)]
        while producer.init() == 0 and producer.epoch < epoch:
            used = connections[: epoch - producer.epoch - 1]
            for connection in used:
                connection.send("InitProducerId", 4, **fields)
            for connection in used:
                assert connection.receive_frame()
    assert producer.epoch == epoch


def test_a_producer_gets_a_new_id_after_its_last_epoch(make_site):
    """At ten commits a second, a version 2 producer gets there within an hour."""
    site = make_site("single")
    site.start()
    site.create_topic("t")
    with Transactor(site.bootstrap, "busy") as producer:
        raise_epoch(producer, site.bootstrap, LAST_EPOCH)
        last = producer.producer_id, producer.epoch
        producer.write("t", ["old id"])
        assert producer.send_offset("g", "t", 1) == 0
        producer.commit()
        first = producer.producer_id, producer.epoch
        assert first[0] != last[0]

        # The response was lost in a crash, and the producer repeats its commit.
        site.nodes[0].kill()
        site.start()
        producer.producer_id, producer.epoch = last
        producer.commit()
        assert (producer.producer_id, producer.epoch) == first
        assert producer.stable_offset("g", "t") == 1

        producer.write("t", ["new id"])
        producer.commit()
        assert committed(producer, site, "t") == ["old id", "new id"]


def test_a_producer_that_starts_at_a_cut_off_node_finds_its_coordinator(make_site):
    """It knows no topic yet, so it repeats only FindCoordinator, on the connection that it has."""
    site = make_site("cluster", namespaces=True)
    site.start()
    with Transactor(site.bootstrap, "id") as first:
        assert first.init() == 0
    site.wait_until_in_sync("__transaction_state")
    alone = site.nodes[0]
    site.isolate(alone)
    wait_until(lambda: not alone.is_ready(), "the node to be in a minority")
    settings = {"bootstrap.servers": alone.bootstrap, "transactional.id": "id", "log_level": 0}
    # After the bootstrap, librdkafka connects to a broker of its choice.
    for _ in range(10):
        Producer(settings).init_transactions(60)


def test_requests_that_waited_for_a_producer_id_do_not_fence_each_other(make_site):
    """They may be one client's attempts, and the last one need not be served last."""
    site = make_site("single")
    site.start()
    with Transactor(site.bootstrap, "id") as unknown:
        assert unknown.add_group("g") == INVALID_PRODUCER_ID_MAPPING
    with contextlib.ExitStack() as stack:
        attempts = [stack.enter_context(Wire(site.bootstrap)) for _ in range(3)]
        for one in attempts:
            one.ask("ApiVersions", 0)
        site.nodes[0].pause()
        for one in attempts:
            one.send("InitProducerId", 1, transactional_id="id", transaction_timeout_ms=60_000)
        site.nodes[0].resume()
        codes = sorted(one.receive("InitProducerId", 1)[0].error_code for one in attempts)
    assert codes == [0, CONCURRENT_TRANSACTIONS, CONCURRENT_TRANSACTIONS]


def test_librdkafka_sends_offsets_after_their_coordinator_has_died(make_site):
    """With its default settings, it hangs if the dead broker leaves the metadata at once."""
    site = make_site("cluster")
    site.start()
    site.create_topic("t")
    settings = {"bootstrap.servers": site.bootstrap, "log_level": 0}
    with contextlib.closing(Consumer(settings | {"group.id": "g"})) as consumer:
        group = consumer.consumer_group_metadata()
    producer, offsets = Producer(settings | {"transactional.id": "id"}), []
    producer.init_transactions(120)

    def transact(offset):
        producer.begin_transaction()
        producer.produce("t", b"v")
        producer.send_offsets_to_transaction([TopicPartition("t", 0, offset)], group, 120)
        producer.commit_transaction(120)
        offsets.append(offset)

    transact(1)
    dead = site.coordinator("g")
    dead.kill()
    site.wait_until_in_sync("t")
    site.coordinator("g")
    producer.list_topics(timeout=120)
    # The call ignores its timeout when it hangs.
    threading.Thread(target=transact, args=[2], daemon=True).start()
    wait_until(lambda: offsets == [1, 2], "the second transaction", 60)
    wait_until(lambda: dead.node_id not in site.brokers(), "the dead broker to leave the metadata")


@pytest.mark.parametrize("is_fenced", [False, True])
def test_a_dead_partition_of_the_last_transaction_keeps_no_other_open(make_cluster, is_fenced):
    cluster = make_cluster()
    cluster.create_topic("t", 1, 3)
    cluster.create_topic("single", 1, 1)
    with Transactor(cluster.bootstrap, "id") as producer:
        assert producer.init(600_000 if is_fenced else 15_000) == 0
        producer.write("t", ["first"])
        producer.write("single", ["first"])
        cluster.leader("single").kill()
        producer.commit()
        producer.write("t", ["second"])
        if is_fenced:
            fields = {"transactional_id": "id", "transaction_timeout_ms": 1000}
            response = producer.connection(producer.coordinator).ask("InitProducerId", 4, **fields)
            assert response.error_code == CONCURRENT_TRANSACTIONS
        assert committed(producer, cluster, "t") == ["first"]
        assert producer.end(commit=True) != 0
        cluster.start()
        assert committed(producer, cluster, "single") == ["first"]
