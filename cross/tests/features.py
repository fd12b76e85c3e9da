"""One short use of each optional feature, on a single node that was started from a package."""

import json
import struct

from support import free_port, tiered, transactions, wait_until
from support.http_ingest import Http
from support.kafka import Connection, Record, batch
from support.readings import readings
from support.transforms import deploy_builtin, read, texts

SCHEMAS = {
    "reading.avsc": '{"type":"record","name":"R","fields":[{"name":"celsius","type":"long"}]}',
    "reading.proto": 'syntax = "proto3"; message R { int64 celsius = 1; }',
    "reading.json": '{"type":"object","properties":{"celsius":{"type":"integer"}}}',
}


def settings(host, bucket):
    """The configuration keys that `use_all` needs."""
    return bucket.settings | {
        "http.listen": f"{host}:{free_port()}",
        "schemas.listen": f"{host}:{free_port()}",
        "storage.pack": "always",
    }


def use_all(broker):
    """`broker` has the `bootstrap`, `settings`, `data_dir` and `cli` of a `Broker`."""
    use_http_and_a_built_in(broker)
    use_schemas(broker)
    use_transactions(broker)
    use_packing(broker)
    tiered.create(broker, "history")
    tiered.fill(broker, "history", range(600))
    tiered.wait_until_evicted(broker, "history")
    tiered.assert_whole(broker, "history", 600)


def use_http_and_a_built_in(broker):
    broker.cli("topic", "create", "people")
    deploy_builtin(broker, "private", "redact", "--var FIELDS=ssn -i people --on ingest")
    assert Http(broker.settings["http.listen"]).post("/topics/people", '{"ssn":7}').status == 200
    assert texts(read(broker, "people")) == ['{"ssn":null}']


def use_schemas(broker):
    registry = broker.settings["schemas.listen"]
    ids = []
    for (name, text), kind in zip(SCHEMAS.items(), ("AVRO", "PROTOBUF", "JSON"), strict=True):
        body = json.dumps({"schema": text, "schemaType": kind})
        headers = {"Content-Type": "application/json"}
        ids.append(Http(registry).post(f"/subjects/{name}/versions", body, headers).json["id"])
    broker.cli("topic", "create", "typed")
    # The number 21 in Avro, Protobuf and JSON.
    for schema, value in zip(ids, (b"\x2a", b"\0\x08\x15", b'{"celsius":21}'), strict=True):
        framed = struct.pack(">bi", 0, schema) + value
        assert Http(broker.settings["http.listen"]).post("/topics/typed", framed).status == 200
    flags = ["--decode", "--registry", registry, "-e", "-f", r"%v\n"]
    lines = broker.cli("consume", "typed", *flags).stdout.splitlines()
    assert [int(json.loads(line)["celsius"]) for line in lines] == [21] * 3


def use_transactions(broker):
    broker.cli("topic", "create", "orders")
    transactions.check_abort_and_commit(broker.bootstrap, "orders")


def use_packing(broker):
    broker.cli("topic", "create", "packed", "-c", "segment.bytes=200000", "-c", "retention.ms=-1")
    values = [b"".join(readings(700, seed)) for seed in range(8)]
    with Connection(broker.bootstrap) as kafka:
        for value in values:
            kafka.produce("packed", 0, batch([Record(None, value, tiered.BEGAN_MS)]))
        wait_until(lambda: any(broker.data_dir.glob("logs/packed-*/*.pack")), "a packed segment")
        assert [record.value for record in kafka.read("packed")] == values
