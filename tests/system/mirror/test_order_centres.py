"""A gateway's orders and modules at centres that size responses freely, or have a stale broker."""

import copy
from types import SimpleNamespace

import pytest

from support import Broker, free_port, wait_until
from support.kafka import Connection, batch
from support.ordered_modules import (
    declaration,
    leave_order,
    provide,
    received_bytes,
    running_hash,
    variant,
)
from support.orders import Operator
from support.scripted_broker import ScriptedBroker
from support.transforms import read

SITE = "plant-7"
TOPIC = f"{SITE}.sluice-orders"
COMPACTED = ["-c", "cleanup.policy=compact"]


def broker_behind(proxy, directory):
    broker = Broker(directory, {"kafka.advertise": proxy.address})
    proxy.broker_port = broker.kafka_port
    return broker


def raise_limits(request, forward):
    request.max_bytes = 1 << 20
    for topic in request.topics:
        for partition in topic.partitions:
            partition.partition_max_bytes = 1 << 20
    return forward()


def join_batches(centre):
    """Creates the topic again, with one batch in each partition."""
    partitions = [read(centre, TOPIC, partition) for partition in (0, 1)]
    centre.cli("topic", "delete", TOPIC)
    centre.cli("topic", "create", TOPIC, "--partitions=2", *COMPACTED)
    with Connection(centre.bootstrap) as kafka:
        for partition, records in enumerate(partitions):
            kafka.produce(TOPIC, partition, batch(records))


@pytest.mark.default
@pytest.mark.parametrize("change", ["raised limits", "joined batches"])
def test_each_piece_of_two_modules_is_downloaded_once(tmp_path, change):
    with ScriptedBroker() as proxy, broker_behind(proxy, tmp_path / "centre") as centre:
        operator = Operator(tmp_path, centre)
        provide(tmp_path, variant(1, 300_000))
        (tmp_path / "site-files/second.wasm").write_bytes(variant(2, 300_000))
        file = "/etc/sluice/site-files/second.wasm"
        second = declaration(name="second", file=file, input_topic="other")
        text = operator.mirror(SITE, topics=["raw", "other"]) + declaration() + second
        leave_order(operator, SITE, text)
        stored_bytes = sum(len(record.value) for record in read(centre, TOPIC, 1))
        if change == "raised limits":
            proxy.handlers["Fetch"] = raise_limits
        else:
            join_batches(centre)
        with operator.gateway(SITE) as gateway:
            state, details = operator.apply(SITE, text)
            assert state in ("applied", "unchanged"), details
            assert 600_000 < stored_bytes < received_bytes(gateway) < 1.1 * stored_bytes


def set_metadata(proxy, leader_epoch, other=None):
    """The proxy's broker leads everything in this epoch, and lists `other` too."""

    def handle(_request, forward):
        response = forward()
        response.cluster_id = "centre"
        response.brokers[0].port = proxy.port
        if other:
            listed = copy.copy(response.brokers[0])
            listed.node_id, listed.port = 99, other.port
            response.brokers.append(listed)
        for topic in response.topics:
            for partition in topic.partitions:
                partition.leader_epoch = leader_epoch
        return response

    proxy.handlers["Metadata"] = handle


@pytest.mark.default
@pytest.mark.parametrize("lacks", ["the topic", "the records"])
def test_what_an_isolated_broker_lacks_counts_as_lost_only_if_another_agrees(tmp_path, lacks):
    with (
        ScriptedBroker() as leader,
        ScriptedBroker() as isolated,
        broker_behind(leader, tmp_path / "leader") as current,
        broker_behind(isolated, tmp_path / "isolated") as outdated,
    ):
        if lacks == "the records":
            outdated.cli("topic", "create", TOPIC, "--partitions=2", *COMPACTED)
        operator = Operator(tmp_path, current)
        module_hash = provide(tmp_path, variant(1))
        text = operator.mirror(SITE, bootstrap=isolated.address) + declaration()
        leave_order(operator, SITE, text)
        set_metadata(leader, 1)
        set_metadata(isolated, 0, other=leader)
        with operator.gateway(SITE, bootstrap=isolated.address) as gateway:
            wait_until(lambda: running_hash(gateway) == module_hash, "the order of a new gateway")
            wait_until(lambda: operator.records(SITE)[-1].key == b"settings.result", "its result")
            leader.disconnect()
            assert operator.run("get", "site", SITE, "--timeout=30s").stdout
            assert read(outdated, TOPIC) == []

            # Now the centre is really restored, so the gateway gives it the order in force.
            leader.broker_port = outdated.kafka_port
            set_metadata(leader, 0, other=isolated)
            leader.disconnect()
            [result] = wait_until(lambda: read(outdated, TOPIC), "the copy of the order")
            assert result.key == b"settings.result"


@pytest.mark.default
def test_orders_continue_after_a_restore_if_a_firewall_admits_only_the_leader(tmp_path):
    with (
        ScriptedBroker() as leader,
        broker_behind(leader, tmp_path / "leader") as current,
        broker_behind(leader, tmp_path / "restored") as restored,
    ):
        leader.broker_port = current.kafka_port
        set_metadata(leader, 0, other=SimpleNamespace(port=free_port()))
        operator = Operator(tmp_path, current)
        with operator.gateway(SITE, bootstrap=leader.address) as gateway:
            leave_order(operator, SITE, operator.mirror(SITE, bootstrap=leader.address))
            wait_until(lambda: operator.records(SITE)[-1].key == b"settings.result", "its result")
            leader.broker_port = restored.kafka_port
            leader.disconnect()
            [result] = wait_until(lambda: read(restored, TOPIC), "the copy of the order")
            assert result.key == b"settings.result", gateway.log()
