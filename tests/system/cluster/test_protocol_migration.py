"""A program changes `group.protocol` one instance at a time, and back."""

import contextlib

import pytest
from confluent_kafka import Consumer, TopicPartition

from support import Broker, wait_until
from support.consumer_group import Member, converge
from support.kafka import Connection

SETTINGS = {"group.initial.rebalance.delay.ms": 0, "group.consumer.heartbeat.interval.ms": 200}


class Program:
    """The instances of one group, by number, which must never share or lose a partition."""

    def __init__(self, broker, strategy, is_static):
        self.broker, self.strategy, self.is_static = broker, strategy, is_static
        self.instances, self.faults = {}, []

    def restart(self, number, protocol):
        if old := self.instances.pop(number, None):
            old.close()
        settings = {"bootstrap.servers": self.broker.bootstrap, "group.id": "g"}
        if protocol == "classic":
            settings |= {
                "partition.assignment.strategy": self.strategy,
                "heartbeat.interval.ms": 200,
            }
        if self.is_static:
            settings["group.instance.id"] = f"instance-{number}"
        self.instances[number] = Consumer(settings | {"group.protocol": protocol})
        self.instances[number].subscribe(["t"], on_lost=lambda _, lost: self.faults.append(lost))
        wait_until(self.is_balanced, f"the share of instance {number} with {protocol}")

    def is_balanced(self):
        for one in self.instances.values():
            if message := one.poll(0.02):
                self.faults.append(message.error())
        shares = [[it.partition for it in one.assignment()] for one in self.instances.values()]
        if sum(map(len, shares)) != len(set().union(*shares)):
            self.faults.append(shares)
        return {len(one) for one in shares} == {6 // len(shares)}

    def close(self):
        for one in self.instances.values():
            one.close()


@pytest.mark.parametrize(
    ("strategy", "is_static"),
    [
        pytest.param("range", False, marks=pytest.mark.default),
        ("range", True),
        ("cooperative-sticky", False),
        ("cooperative-sticky", True),
    ],
)
def test_instances_change_their_protocol_one_at_a_time(tmp_path, strategy, is_static):
    with (
        Broker(tmp_path, SETTINGS) as broker,
        contextlib.closing(Program(broker, strategy, is_static)) as program,
    ):
        broker.cli("topic", "create", "t", "--partitions", 6)
        program.restart(0, "classic")
        program.restart(1, "consumer")
        program.restart(2, "classic")
        broker.kill()
        broker.start()
        for one in program.instances.values():
            offset = TopicPartition("t", one.assignment()[0].partition, 0)
            assert not one.commit(offsets=[offset], asynchronous=False)[0].error
        program.restart(0, "consumer")
        program.restart(0, "classic")
        program.restart(1, "classic")

        def is_classic():
            shown = " ".join(broker.cli("group", "describe", "g").stdout.split())
            return program.is_balanced() and f"STATE Stable BALANCER {strategy}" in shown

        wait_until(is_classic, "a classic group")
        assert program.faults == []


@pytest.mark.default
@pytest.mark.parametrize("subscription", [{"regex": "t.*"}, {"topics": ["t", "t2"]}])
def test_a_new_topic_is_spread_by_the_first_heartbeat(tmp_path, subscription):
    with Broker(tmp_path) as broker, Connection(broker.bootstrap) as kafka:
        broker.cli("topic", "create", "t", "--partitions", 3)
        kafka.ask("FindCoordinator", 2, key="g", key_type=0)
        members = [Member(kafka, "g", **subscription) for _ in range(3)]
        converge(3, *members)
        broker.cli("topic", "create", "t2", "--partitions", 12)
        for member in members:
            assert member.heartbeat() == 0
            assert len(member.indexes()) == 5
