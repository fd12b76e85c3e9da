"""Transactions under faults, judged by the history checker."""

import contextlib
import os
import time
import zlib

import pytest

from support import Broker, wait_until
from support.broker import HOST
from support.history import ABORTED, ACKNOWLEDGED, COMMITTED, History, Send, Transaction, check
from support.network import CLIENTS
from support.transaction_workload import TransactionWorkload, read_final
from support.transactions import CONNECTION_ERRORS, Transactor, mirror_table, values

TOPIC, PARTITIONS = "history", 3
CYCLES = int(os.environ.get("CLUSTER_CYCLES", 12))
FAULTS = {
    "kill": lambda site, node: node.kill(),
    "power": lambda site, node: site.cut_power(node),
    "blackout": lambda site, node: site.cut_power(),
    "pause": lambda site, node: node.pause(),
    "isolate": lambda site, node: site.isolate(node),
}


def run_mirrored(site, versions, faults, chance, directory):
    """The centre must get exactly the committed records, and no client an error."""
    host = site.network.address(CLIENTS) if site.network else HOST
    with Broker(directory / "centre", {"mqtt.listen": "off"}, host=host) as centre:
        centre.cli("topic", "create", TOPIC, "--partitions", PARTITIONS)
        for node in site.nodes:
            node.tables = mirror_table(centre, TOPIC)
        workload = run_faults(site, versions, faults, chance, directory)
        for partition in range(PARTITIONS):
            final = [str(one.value) for one in workload.history.final if one.partition == partition]

            def complete(partition=partition, final=final):
                arrived = values(centre.bootstrap, TOPIC, partition, committed=False)
                return set(final[-1:]) <= set(arrived) and [arrived]

            assert wait_until(complete, "the last record at the centre") == [final]
    assert workload.rejections == []
    return workload


def run_faults(site, versions, faults, chance, directory):
    site.start()
    site.create_topic(TOPIC, PARTITIONS)
    arguments = (site.bootstrap, TOPIC, PARTITIONS, versions, chance.random())
    with TransactionWorkload(*arguments) as workload:
        for fault in faults:
            workload.wait_for_progress()
            time.sleep(chance.uniform(0, 0.1))
            FAULTS[fault](site, chance.choice(site.nodes))
            if len(site.nodes) > 1:
                time.sleep(chance.uniform(0, 3))
                if fault != "blackout" and chance.random() < 0.7:
                    workload.wait_for_progress()
            site.heal()
        print(workload.judge(directory))
    return workload


@pytest.mark.default
@pytest.mark.promise
def test_transactions_stay_whole_when_the_broker_is_killed(make_site, seeded, tmp_path):
    run_mirrored(make_site("single"), [1, 2], ["kill"] * 2, seeded, tmp_path)


def test_apache_kafka_passes(make_site, seeded, tmp_path):
    run_faults(make_site("kafka"), [1, 2], ["kill"], seeded, tmp_path)


@pytest.mark.parametrize(
    ("deployment", "fault"),
    [("single", "kill"), ("single", "power"), *(("cluster", fault) for fault in FAULTS)],
)
def test_one_kind_of_fault_again_and_again(make_site, seeded, tmp_path, deployment, fault):
    options = {"disks": fault in ("power", "blackout"), "namespaces": fault == "isolate"}
    site = make_site(deployment, **options)
    workload = run_mirrored(site, [1, 1, 2, 2], [fault] * CYCLES, seeded, tmp_path)
    if deployment == "cluster":
        # Records the last completions, or coordinators repeat markers as the nodes stop in turn.
        for name in {one.group for one in workload.history.transactions}:
            with Transactor(site.bootstrap, name) as successor:
                assert successor.init() == 0
        site.assert_replicas_identical(TOPIC)


@pytest.mark.parametrize("version", [1, 2])
def test_a_delayed_commit_does_not_end_the_next_transaction(site, topic, version):
    """KAFKA-17754. That the checker reports it for Kafka with version 1 calibrates the checker."""
    history = History()

    def write(transaction, partition, value):
        started = time.monotonic()
        producer.write(topic, [str(value)], partition)
        event = (partition, value, zlib.crc32(b"%d" % value), started, time.monotonic())
        history.sends.append(Send(topic, *event, ACKNOWLEDGED, transaction=transaction))

    with Transactor(site.bootstrap, topic, version) as producer:
        write(0, 0, 1)
        # The commit is delayed on this connection, so the producer repeats it on a new one.
        slow, delayed = producer.take_connection(producer.coordinator), producer.identity()
        history.transactions.append(Transaction(0, topic, 0, 0, COMMITTED, time.monotonic()))
        producer.commit()
        write(1, 0, 2)
        with slow, contextlib.suppress(*CONNECTION_ERRORS):
            slow.ask("EndTxn", producer.end_version, committed=True, **delayed)
        write(1, 1, 3)
        producer.abort()
        history.transactions.append(Transaction(1, topic, 0, 0, ABORTED))
    read_final(history, site.bootstrap, topic, 2)
    expected = {"aborted read", "torn transaction"} if site.is_kafka and version == 1 else set()
    assert {anomaly.kind for anomaly in check(history)} == expected
