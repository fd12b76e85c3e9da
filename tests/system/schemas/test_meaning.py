"""Property: what Confluent's serialisers write decodes to the same at the gateway and the centre.

A seed draws the schemas' layouts, and the order in which records of their versions are written.
"""

import itertools
import json
import os
import random

import pytest
from confluent_kafka import schema_registry
from confluent_kafka.schema_registry import avro, json_schema, protobuf
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from two_registries import gateway_of

from support.kafka import Connection
from support.registry import batch_of

STRATEGIES = {
    "topic": schema_registry.topic_subject_name_strategy,
    "record": schema_registry.record_subject_name_strategy,
    "both": schema_registry.topic_record_subject_name_strategy,
}
INT32, MESSAGE, OPTIONAL, REPEATED = 5, 11, 1, 3
VERSIONS = range(1, 4)

# Each format yields, for each version: a serialiser, a deserialiser for a client, a value, and
# that value as JSON.


def avro_versions(chance, name, client, conf):
    namespace = chance.choice(["", "plant.", "db-1.inventory."])
    for version in VERSIONS:
        kind = ["int", "long", "double"][version - 1]
        value = {f"f{n}": chance.randrange(1, 999) for n in range(version)}
        fields = [{"name": one, "type": kind, "default": 0} for one in value]
        chance.shuffle(fields)
        text = json.dumps({"type": "record", "name": namespace + name, "fields": fields})
        yield avro.AvroSerializer(client, text, conf=conf), avro.AvroDeserializer, value, value


def json_versions(chance, name, client, conf):
    def reader(other):
        return json_schema.JSONDeserializer(None, schema_registry_client=other)

    title = chance.choice(["{}", "{}-v.1", "{} of a boiler", "{}-value"]).format(name)
    for version in VERSIONS:
        value = {f"{name}{n}": chance.randrange(1, 999) for n in range(version)}
        properties = {one: {"type": "integer"} for one in value}
        text = json.dumps({"title": title, "properties": properties, "additionalProperties": False})
        yield json_schema.JSONSerializer(text, client, conf=conf), reader, value, value


def fill(chance, message, path, depth):
    """Adds maps and messages in any order. Yields the innermost messages with their names."""
    kinds = ["map", "message", *chance.choices(["map", "message"], k=2)] if depth else []
    chance.shuffle(kinds)
    for number, kind in enumerate(kinds, 1):
        nested = message.nested_type.add(name=f"M{number}" + "Entry" * (kind == "map"))
        if kind == "message":
            yield from fill(chance, nested, f"{path}.{nested.name}", chance.randrange(depth))
            continue
        nested.options.map_entry = True
        for tag, part in enumerate(["key", "value"], 1):
            nested.field.add(name=part, number=tag, type=INT32, label=OPTIONAL)
        field = message.field.add(name=f"m{number}", number=number, type=MESSAGE, label=REPEATED)
        field.type_name = f".{path}.{nested.name}"
    if not kinds:
        yield path, message


def protobuf_versions(chance, name, client, conf):
    file = descriptor_pb2.FileDescriptorProto(name=f"{name}.proto", syntax="proto3")
    if chance.random() < 0.5:
        file.package = "plant"
    root = f"{file.package}.{name}".lstrip(".")
    path, leaf = chance.choice(list(fill(chance, file.message_type.add(name=name), root, 2)))
    for version in VERSIONS:
        leaf.field.add(name=f"f{version}", number=version, type=INT32, label=OPTIONAL)
        pool = descriptor_pool.DescriptorPool()
        pool.AddSerializedFile(file.SerializeToString())
        kind = message_factory.GetMessageClass(pool.FindMessageTypeByName(path))
        value = {one.name: chance.randrange(1, 999) for one in leaf.field}

        def reader(other, kind=kind):
            return protobuf.ProtobufDeserializer(kind, schema_registry_client=other)

        yield protobuf.ProtobufSerializer(kind, client, conf), reader, kind(**value), value


def client_of(broker):
    return schema_registry.SchemaRegistryClient({"url": broker.registry.url})


def check_decoding(broker, topic, stored, written):
    client, context = client_of(broker), SerializationContext(topic, "value")
    for payload, (_, reader, value, _) in zip(stored, written, strict=True):
        assert reader(client)(payload, context) == value, topic
    flags = ["-e", "--decode", "-f", r"%v\n", "--registry", broker.registry.address]
    shown = broker.cli("consume", topic, *flags).stdout.splitlines()
    assert [json.loads(one) for one in shown] == [one[3] for one in written], topic


def histories(broker):
    versions = broker.registry.ask("GET", "/schemas")
    return {(one["subject"], one["version"]): one["schema"] for one in versions}


FIRST = int(os.environ.get("TEST_SEED", "2"))


@pytest.mark.parametrize(
    "seed", [pytest.param(0, marks=pytest.mark.default), *range(FIRST, FIRST + 5)]
)
def test_records_mean_the_same_at_both_ends(centre, tmp_path, seed):
    chance, topics = random.Random(seed), {}
    formats = [avro_versions, json_versions, protobuf_versions]
    with gateway_of(centre, tmp_path) as gateway, Connection(gateway.bootstrap) as kafka:
        client = client_of(gateway)
        for number, (versions, strategy) in enumerate(itertools.product(formats, STRATEGIES)):
            # Each topic's name begins with that of the one before.
            topic = "line" + "-1" * number
            context, written = SerializationContext(topic, "value"), []
            for name in ["Opened"] if strategy == "topic" else ["Opened", "Closed"]:
                conf = {"subject.name.strategy": STRATEGIES[strategy]}
                for write, reader, value, plain in versions(
                    chance, f"{name}{number}", client, conf
                ):
                    written.append((write(value, context), reader, value, plain))
            topics[topic] = chance.sample(written, len(written))
            gateway.cli("topic", "create", topic)
            kafka.produce(topic, 0, batch_of(*(one[0] for one in topics[topic])))
        for topic, written in topics.items():
            check_decoding(gateway, topic, [one[0] for one in written], written)
            copies = [one.value for one in centre.records(f"plant.{topic}", len(written))]
            check_decoding(centre, f"plant.{topic}", copies, written)
        assert histories(centre) == {
            (subject.replace("line", "plant.line"), version): text
            for (subject, version), text in histories(gateway).items()
        }
