"""Where the messages of an MQTT session begin in topics that are new to it, over restarts."""

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import (
    AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType)

from support.mqtt5_client import Client5
from support.mqtt_client import Client
from support.producers import deliver

RULES = "commands* -> cmd/{key}"


def produce(gateway, topic, *values):
    deliver(gateway, topic, values, key="pump", partition=0)


def create(gateway, topic, partitions=1):
    admin = AdminClient({"bootstrap.servers": gateway.bootstrap})
    admin.create_topics([NewTopic(topic, partitions, 1)])[topic].result(20)


def alter(gateway, topic):
    admin = AdminClient({"bootstrap.servers": gateway.bootstrap})
    entry = ConfigEntry("retention.ms", "86400000", incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[entry])
    admin.incremental_alter_configs([resource])[resource].result(20)


def payloads(client, count):
    return [client.message()[1] for _ in range(count)]


@pytest.mark.parametrize("filter_", ["cmd/#", "$share/pumps/cmd/#"])
def test_a_new_rule_brings_a_session_nothing_old(start_broker, filter_):
    """A topic that was there is not one that was made while the client was away."""
    gateway = start_broker()
    port = gateway.mqtt_port
    client = Client(port, "pump", clean=False)
    client.subscribe(1, (filter_, 1))
    create(gateway, "commands")
    produce(gateway, "commands", *map(str, range(10)))
    client.disconnect()
    alter(gateway, "commands")
    create(gateway, "commands.away")
    produce(gateway, "commands.away", "away")
    gateway.stop()
    gateway.flags = ["--mqtt-publish-rules", RULES]
    gateway.start()
    client = Client(port, "pump", clean=False)
    assert client.session_present
    assert payloads(client, 1) == [b"away"]
    client.is_quiet()
    produce(gateway, "commands", "new")
    assert payloads(client, 1) == [b"new"]
    client.disconnect()
    gateway.stop()


@pytest.mark.parametrize("filter_", ["cmd/#", "$share/pumps/cmd/#"])
def test_a_crash_loses_nothing_of_a_topic_that_was_made_before_it(start_broker, filter_):
    gateway = start_broker(flags=["--mqtt-publish-rules", RULES])
    client = Client(gateway.mqtt_port, "pump", clean=False)
    client.subscribe(1, (filter_, 1))
    client.disconnect()
    create(gateway, "commands")
    produce(gateway, "commands", "1", "2")
    for _ in range(2):
        gateway.kill()
        gateway.start()
        client = Client(gateway.mqtt_port, "pump", clean=False)
        assert client.session_present
        assert [client.message(acknowledge=False)[1] for _ in range(2)] == [b"1", b"2"]
    client.disconnect()
    gateway.stop()


def test_a_session_that_is_behind_in_many_partitions_takes_many_new_filters(start_broker):
    """Where each filter begins in each partition must fit the record of the session."""
    gateway = start_broker(flags=["--mqtt-publish-rules", RULES])
    create(gateway, "commands", partitions=840)
    client = Client(gateway.mqtt_port, "pump", clean=False)
    client.subscribe(1, ("cmd/#", 1))
    client.disconnect()
    producer = Producer({"bootstrap.servers": gateway.bootstrap})
    for partition in range(840):
        producer.produce("commands", "old", "pump", partition=partition)
    assert producer.flush(60) == 0
    client = Client5(gateway.mqtt_port, "pump", clean=False, session_expiry=600, receive_maximum=32)
    for _ in range(32):
        client.message(60, acknowledge=False)
    assert client.subscribe(2, *[(f"cmd/{number}", 1) for number in range(1_000)]) == [1] * 1_000
    client.disconnect()
    client = Client(gateway.mqtt_port, "pump", clean=False, timeout=60)
    assert client.code == 0 and client.session_present
    client.disconnect()
    gateway.stop()
