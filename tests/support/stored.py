"""What the recorder of data directories and their tests share: configuration and reading."""

import hashlib
import os
from pathlib import Path
from typing import Any

from support import PATIENCE_SECONDS, Broker, mqtt_client
from support.kafka import EARLIEST, LATEST, Connection, Record, checked
from support.producers import publish_in_turn

# Nothing may expire, however many years after the recording a directory is opened.
KEEP_FOREVER = {"log.retention.ms": -1, "offsets.retention.minutes": 2**31 - 1}
# The default suite opens only some of the recordings of each release.
IS_DEFAULT_SUITE = os.environ.get("TEST_SUITE") == "default"
MIRROR = """
[[mirror]]
name = "headquarters"
bootstrap = ["{bootstrap}"]
site = "plant-7"
topics = ["sensors.*"]
target = "{{site}}.{{topic}}"
partitions = "preserve"
linger.ms = 0
downlink.topics = ["commands"]
downlink.target = "central.{{topic}}"
downlink.metadata.max.age.ms = 500
downlink.fetch.max.wait.ms = 500

[[mirror]]
name = "archive"
bootstrap = ["{bootstrap}"]
site = "plant-7"
topics = ["orders"]
target = "archive.{{topic}}"
"""
# Topics that transforms write by themselves, which are left out of the expected contents.
TRANSFORMED_PREFIX = "transformed."
# Longer values are stored in the expected contents as a hash.
VALUE_BYTES_MAX = 40
TOPIC_RESOURCE, DYNAMIC_TOPIC_CONFIG = 2, 1


def central_broker(directory: Path) -> Broker:
    return Broker(directory / "central", KEEP_FOREVER)


def gateway_broker(directory: Path, shards: int, central_address: str) -> Broker:
    tables = MIRROR.format(bootstrap=central_address)
    return Broker(directory / "gateway", KEEP_FOREVER | {"shards": shards}, tables)


def mqtt(broker: Broker, client_id: str, clean: bool = True) -> mqtt_client.Client:
    client = mqtt_client.Client(
        broker.mqtt_port, client_id, timeout=PATIENCE_SECONDS, clean=clean, keep_alive=0
    )
    if client.code != 0:
        raise AssertionError(f"{client_id}: CONNACK with return code {client.code}")
    return client


def publish(broker: Broker, topic: str, payload: str, retain: bool = False) -> None:
    """Publishes with QoS 1 and waits for the acknowledgement."""
    publish_in_turn(mqtt(broker, "publisher"), [topic], payload, retain)


def mirror_status(gateway: Broker, name: str) -> dict[str, Any]:
    """The status of a mirror; empty until the mirror has started."""
    mirrors = gateway.admin_json("/mirrors")["mirrors"]
    return next((mirror for mirror in mirrors if mirror["name"] == name), {})


def new_producer(kafka: Connection) -> tuple[int, int]:
    """The id and epoch of a new idempotent producer."""
    response = kafka.ask("InitProducerId", 1, transactional_id=None, transaction_timeout_ms=60_000)
    return checked(response).producer_id, response.producer_epoch


def commit(kafka: Connection, group: str, offsets: list[list[Any]]) -> None:
    """Commits rows of topic, partition, offset and metadata."""
    for topic, partition, offset, metadata in offsets:
        row = {
            "partition_index": partition,
            "committed_offset": offset,
            "committed_metadata": metadata,
        }
        topics = [{"name": topic, "partitions": [row]}]
        response = kafka.ask("OffsetCommit", 7, group_id=group, member_id="", topics=topics)
        checked(response.topics[0].partitions[0])


def is_group_loaded(kafka: Connection, group: str) -> bool:
    found = kafka.ask("FindCoordinator", 2, key=group, key_type=0)
    offsets = kafka.ask("OffsetFetch", 5, group_id=group, topics=None)
    return found.error_code == 0 and offsets.error_code == 0


def committed(kafka: Connection, group: str) -> list[list[Any]]:
    """The rows of topic, partition, offset and metadata that a group has committed."""
    response = checked(kafka.ask("OffsetFetch", 5, group_id=group, topics=None))
    return sorted(
        [topic.name, checked(one).partition_index, one.committed_offset, one.metadata]
        for topic in response.topics
        for one in topic.partitions
    )


def configs(kafka: Connection, resource_type: int, name: str) -> list[Any]:
    resource = {"resource_type": resource_type, "resource_name": name, "configuration_keys": None}
    return checked(kafka.ask("DescribeConfigs", 2, resources=[resource]).results[0]).configs


def contents(broker: Broker) -> dict[str, Any]:
    """The cluster id and all topics of users, with ids, configs, offsets and records."""
    with Connection(broker.bootstrap) as kafka:
        metadata = kafka.ask("Metadata", 12, topics=None, allow_auto_topic_creation=False)
        topics = {
            topic.name: _topic(kafka, checked(topic))
            for topic in sorted(metadata.topics, key=lambda topic: topic.name)
            if not topic.name.startswith(("__", TRANSFORMED_PREFIX))
        }
    return {"cluster_id": metadata.cluster_id, "topics": topics}


def row(record: Record) -> list[Any]:
    """A record as JSON: offset, timestamp, key, value and headers."""
    headers = [[name, _text(value)] for name, value in record.headers]
    return [record.offset, record.timestamp, _text(record.key), _text(record.value), headers]


def own_configs(kafka: Connection, topic: str) -> dict[str, str]:
    """The configs that are set on a topic itself."""
    return {
        config.name: config.value
        for config in configs(kafka, TOPIC_RESOURCE, topic)
        if config.config_source == DYNAMIC_TOPIC_CONFIG
    }


def _topic(kafka: Connection, topic: Any) -> dict[str, Any]:
    partitions = [
        {
            "start": kafka.offset(topic.name, index, EARLIEST),
            "end": kafka.offset(topic.name, index, LATEST),
            "records": [row(record) for record in kafka.read(topic.name, index)],
        }
        for index in range(len(topic.partitions))
    ]
    own = own_configs(kafka, topic.name)
    return {"id": str(topic.topic_id), "configs": own, "partitions": partitions}


def _text(data: bytes | None) -> str | None:
    if data is None:
        return None
    if len(data) <= VALUE_BYTES_MAX and data.isascii() and data.decode().isprintable():
        return data.decode()
    return f"{len(data)} bytes, sha256 {hashlib.sha256(data).hexdigest()[:16]}"
