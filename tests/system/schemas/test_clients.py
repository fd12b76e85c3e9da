"""Real clients of a schema registry, and Java's Avro library as the judge of compatibility.

The JavaScript, Go and Java programs are installed into tests/.cache on first use.
"""

import base64
import importlib
import json
import os
import pkgutil
import random
import shutil
import subprocess
from pathlib import Path

import pytest
from avro_pairs import pair

HERE = Path(__file__).parent
CACHE = HERE.parents[1] / ".cache"


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def installed(name, *command):
    """A copy of a directory in which `command` has run."""
    directory = CACHE / f"schemas-{name}"
    sources = sorted(path for path in (HERE / name).iterdir() if path.is_file())
    stamp = b"".join(path.read_bytes() for path in sources)
    if not (directory / "stamp").exists() or (directory / "stamp").read_bytes() != stamp:
        shutil.copytree(HERE / name, directory, dirs_exist_ok=True)
        run(*command, cwd=directory)
        (directory / "stamp").write_bytes(stamp)
    return directory


def protobuf_class():
    """A message that imports a file of its own and one of Google's."""
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2

    pool = descriptor_pool.Default()
    units = descriptor_pb2.FileDescriptorProto(name="plant/units.proto", package="plant")
    units.syntax = "proto3"
    units.message_type.add(name="Unit").field.add(name="symbol", number=1, type=9, label=1)
    file = descriptor_pb2.FileDescriptorProto(name="reading.proto", package="plant")
    file.syntax = "proto3"
    file.dependency.extend([units.name, timestamp_pb2.DESCRIPTOR.name])
    file.message_type.add(name="Unused")
    fields = file.message_type.add(name="Reading").field
    fields.add(name="kelvin", number=1, type=1, label=1)
    fields.add(name="unit", number=2, type=11, label=1, type_name=".plant.Unit")
    fields.add(name="at", number=3, type=11, label=1, type_name=".google.protobuf.Timestamp")
    for one in (units, file):
        pool.AddSerializedFile(one.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("plant.Reading"))


@pytest.mark.default
def test_confluents_three_serialisers_for_python(broker):
    from confluent_kafka import Producer
    from confluent_kafka.schema_registry import SchemaRegistryClient, avro, json_schema, protobuf
    from confluent_kafka.serialization import SerializationContext

    def client():
        return SchemaRegistryClient({"url": broker.registry.url})

    plain, reading = {"kelvin": 1.5}, protobuf_class()
    record = {"type": "record", "name": "R", "fields": [{"name": "kelvin", "type": "double"}]}
    document = json.dumps({"title": "R", "properties": {"kelvin": {"type": "number"}}})
    formats = {
        "avro": (plain, avro.AvroSerializer(client(), json.dumps(record))),
        "json": (plain, json_schema.JSONSerializer(document, client())),
        "protobuf": (
            reading(kelvin=1.5, unit={"symbol": "K"}, at={"seconds": 60}),
            protobuf.ProtobufSerializer(reading, client()),
        ),
    }
    decoders = {
        "avro": avro.AvroDeserializer(client()),
        "json": json_schema.JSONDeserializer(None, schema_registry_client=client()),
        "protobuf": protobuf.ProtobufDeserializer(reading, schema_registry_client=client()),
    }
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for topic, (value, serialise) in formats.items():
        context = SerializationContext(topic, "value")
        encoded = serialise(value, context)
        assert decoders[topic](encoded, context) == value
        producer.produce(topic, encoded)
    assert producer.flush(60) == 0
    command = ["consume", *formats, "-e", "--decode", "-f", r"%v\n"]
    shown = broker.cli(*command, "--registry", broker.registry.address).stdout.splitlines()
    whole = {**plain, "unit": {"symbol": "K"}, "at": "1970-01-01T00:01:00Z"}
    assert sorted(map(json.loads, shown), key=len) == [plain, plain, whole]
    admin = client()
    assert "message Reading" in admin.get_latest_version("protobuf-value").schema.schema_str
    admin.set_compatibility("avro-value", "FULL")
    assert admin.get_compatibility("avro-value") == "FULL"
    assert admin.delete_subject("avro-value") == [1]
    assert admin.get_subjects() == ["json-value", "plant/units.proto", "protobuf-value"]


def test_confluents_client_for_javascript(broker):
    directory = installed("javascript", "npm", "ci", "--no-audit", "--no-fund", "--loglevel=error")
    assert "passed" in run("node", "client.mjs", broker.registry.url, cwd=directory)


def test_the_registry_client_of_franz_go(broker):
    own = CACHE / "go-toolchain/bin/go"
    directory = installed("go", own if own.exists() else "go", "build", "-o", "client", ".")
    assert "passed" in run(directory / "client", broker.registry.url)


def test_avro_compatibility_agrees_with_java(broker):
    command = ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=libs"]
    directory = installed("java", *command)
    seed = int(os.environ.get("TEST_SEED", "1"))
    print(f"TEST_SEED={seed}")
    generator = random.Random(seed)
    pairs = [[json.dumps(one) for one in pair(generator)] for _ in range(1500)]
    lines = "".join(f"{reader}\n{writer}\n" for reader, writer in pairs)
    verdicts = run("java", "-cp", "libs/*", "AvroOracle.java", input=lines, cwd=directory).split()
    assert min(verdicts.count("COMPATIBLE"), verdicts.count("INCOMPATIBLE")) > 300
    differences = []
    for number, ((reader, writer), verdict) in enumerate(zip(pairs, verdicts, strict=True)):
        path = f"/subjects/s{number}/versions"
        status, result = broker.registry.send("POST", path, {"schema": writer})
        if status == 200:
            check = f"/compatibility{path}/1?verbose=true"
            status, result = broker.registry.send("POST", check, {"schema": reader})
        ours = {True: "COMPATIBLE", False: "INCOMPATIBLE"}.get(result.get("is_compatible"))
        if (ours or "INVALID") != verdict:
            differences.append(f"Java: {verdict}, here: {result}\n  {reader}\n  {writer}")
    assert not differences, f"{len(differences)}\n" + "\n".join(sorted(differences, key=len)[:12])


def test_every_file_that_serialisers_do_not_register_is_built_in(broker):
    """A version with the client's own copy of a file must be compatible with one with ours."""
    import google.type
    from confluent_kafka.schema_registry.confluent import meta_pb2
    from confluent_kafka.schema_registry.confluent.type import decimal_pb2, variant_pb2

    names = [one.name for one in pkgutil.iter_modules(google.type.__path__)]
    modules = [importlib.import_module(f"google.type.{name}") for name in names]
    broker.registry.ask("PUT", "/config", {"compatibility": "FULL"})
    for number, module in enumerate([*modules, meta_pb2, decimal_pb2, variant_pb2]):
        file = module.DESCRIPTOR
        types = [*file.message_types_by_name.values(), *file.enum_types_by_name.values()]
        fields = "".join(f"{one.full_name} f{n} = {n};" for n, one in enumerate(types, 1))
        text = f'syntax = "proto3"; import "{file.name}"; message M {{ {fields} }}'
        body = {"schemaType": "PROTOBUF", "schema": text}
        broker.registry.register(f"user{number}", body)
        copy = body | {"schema": base64.b64encode(file.serialized_pb).decode()}
        broker.registry.register(f"file{number}", copy)
        body["references"] = [{"name": file.name, "subject": f"file{number}", "version": 1}]
        broker.registry.register(f"user{number}", body)
    option = '(confluent.field_meta) = { params: [{ key: "connect.type", value: "int16" }] }'
    for imports in ([], ["types/decimal"], ["type/decimal", "types/decimal"]):
        text = 'syntax = "proto3";' + "".join(f'import "confluent/{i}.proto";' for i in imports)
        kind = "confluent.type.Decimal" if imports else "int32"
        text += f"message Row {{ {kind} a = 1 [{option}]; }}"
        broker.registry.register(f"row{len(imports)}", {"schemaType": "PROTOBUF", "schema": text})
