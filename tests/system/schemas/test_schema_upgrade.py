"""Schemas and mappings across releases: what 0.2.0 has stored, a rollback, and a mixed cluster."""

import base64

from google.protobuf import descriptor_pb2
from two_registries import gateway_of

from support.cluster import Cluster
from support.kafka import Connection
from support.old_releases import HELD_BACK, RELEASE_0_2_0, old_binary
from support.registry import avro, batch_of, id_of, listen, serialised


def descriptor():
    """A message before a map field, which 0.2.0 moves behind it."""
    file = descriptor_pb2.FileDescriptorProto(name="event.proto", syntax="proto3")
    event = file.message_type.add(name="Event")
    event.nested_type.add(name="Closed")
    entry = event.nested_type.add(name="TagsEntry", options={"map_entry": True})
    for number, name in enumerate(["key", "value"], 1):
        entry.field.add(name=name, number=number, type=9, label=1)
    event.field.add(name="tags", number=1, type=11, label=3, type_name=".Event.TagsEntry")
    return {"schemaType": "PROTOBUF", "schema": base64.b64encode(file.SerializeToString()).decode()}


def test_a_stored_guess_is_not_used(centre, tmp_path):
    centre.registry.adopt("plant.t-value", avro("celsius"), 41)
    gateway = gateway_of(centre, tmp_path)
    gateway.program, registry = old_binary(RELEASE_0_2_0), gateway.registry

    def forward():
        with Connection(gateway.bootstrap) as kafka:
            count = kafka.produce("t", 0, batch_of(serialised(1, 21))) + 1
        return id_of(centre.records("plant.t", count)[-1].value)

    def restart(program):
        gateway.stop()
        gateway.program = program
        gateway.start()

    with gateway:
        gateway.cli("topic", "create", "t")
        registry.adopt("raw-value", avro("celsius"), 1)
        assert forward() == 1
        registry.adopt("t-value", avro("celsius"), 1)
        moved = registry.register("events", descriptor())
        restart(None)
        assert forward() == 41
        kept = registry.register("events", descriptor())
        assert kept != moved
        restart(None)
        assert registry.ask("GET", f"/schemas/ids/{kept}?format=serialized") == descriptor()


def test_nodes_of_both_releases_ask_each_other_for_schemas(centre, tmp_path):
    cluster = Cluster(tmp_path, settings=HELD_BACK)
    registries = [listen(node) for node in cluster.nodes]
    for node in cluster.nodes:
        node.tables += centre.mirror()
    old, new = cluster.nodes[:2]
    old.program = old_binary()
    with cluster:
        for number, (asked, asking) in enumerate([(old, new), (new, old)], 1):
            topic, schema = f"t{number}", avro(f"f{number}")
            centre.registry.adopt(f"plant.{topic}-value", schema, number)
            cluster.create_topic(topic)
            local = registries[0].register(f"{topic}-value", schema)
            for name, node in [("_schemas", asked), (topic, asking)]:
                cluster.wait_until_in_sync(name)
                cluster.cli("cluster", "transfer", name, "--to", node.node_id)
            cluster.produce(topic, 0, batch_of(serialised(local, 5)))
            assert id_of(centre.records(f"plant.{topic}", 1)[0].value) == number
