"""The built-in `sparkplug`, with payloads from an independent encoder."""

import datetime
import json

import pytest
from pysparkplug import DataType, Metric, NBirth, NData
from pysparkplug._protobuf import Payload

from support import page, wait_until
from support.kafka import Connection, batch
from support.mqtt_client import PUBACK, Client
from support.sparkplug import birth, data, message, readings
from support.transforms import deploy_builtin, read

MOMENT = datetime.datetime(2026, 5, 1, 14, 30, tzinfo=datetime.UTC)
SAME = {
    "Int8": -128, "Int16": -300, "Int32": -(2**31), "Int64": -(2**63),
    "UInt8": 255, "UInt16": 65535, "UInt32": 2**32 - 1, "UInt64": 2**64 - 1,
    "Float": 21.1, "Double": -1e-300, "Boolean": False, "String": 'é"\n', "Text": "", "UUID": "u",
    "Int8Array": [-1, 2], "Int16Array": [-300], "Int32Array": [], "Int64Array": [-(2**63)],
    "UInt8Array": [255], "UInt16Array": [65535], "UInt32Array": [1, 2], "UInt64Array": [2**64 - 1],
    "FloatArray": [0.1], "DoubleArray": [1e300], "StringArray": ["a", "", "é"],
    "BooleanArray": [True, False, False, True, True, False, False, False, True],
}  # fmt: skip
# The name of a type, a value, and its JSON.
VALUES = [(name, value, value) for name, value in SAME.items()] + [
    ("DateTime", MOMENT, 1777645800000),
    ("DateTimeArray", [MOMENT], [1777645800000]),
    ("Bytes", b"\0\xff", "AP8="),
    ("Double", float("-inf"), "-Infinity"),
    ("Int32", None, None),
]


def send(broker, *messages):
    with Connection(broker.bootstrap) as kafka:
        kafka.produce("raw", 0, batch(message(*one) for one in messages))


def outputs(broker, count):
    return wait_until(lambda: len(found := read(broker, "out")) >= count and found, "outputs")


def deploy(broker, flags=""):
    deploy_builtin(broker, "decode", "sparkplug", f"-i raw -o out {flags}")


@pytest.mark.default
def test_every_type_from_an_mqtt_client_gets_its_name_and_type_from_the_birth(broker):
    broker.cli("topic", "create", "mqtt", "--partitions", "4")
    broker.cli("topic", "create", "out")
    deploy_builtin(broker, "decode", "sparkplug", "-i mqtt -o out")

    def metrics(is_named):
        for alias, (name, value, _) in enumerate(VALUES):
            kind = DataType[name.replace("Array", "_Array").upper()]
            yield Metric(5, f"m/{alias}" if is_named else None, kind, value=value, alias=alias)

    payloads = {
        "DBIRTH": NBirth(1, 0, tuple(metrics(True))).encode(include_dtypes=True),
        "DDATA": NData(2, 1, tuple(metrics(False))).encode(),
    }
    client = Client(broker.mqtt_port)
    for kind, payload in payloads.items():
        client.publish(f"spBv1.0/plant/{kind}/line/boiler", payload, qos=1, packet_id=1)
        client.expect(PUBACK, 1)
    declared, decoded = (json.loads(one.value) for one in outputs(broker, 2))
    expected = [
        {"name": f"m/{alias}", "alias": alias, "timestamp": 5, "dataType": name, "value": value}
        for alias, (name, _, value) in enumerate(VALUES)
    ]
    source = {"group": "plant", "type": "DDATA", "node": "line", "device": "boiler"}
    assert decoded == {**source, "timestamp": 2, "seq": 1, "metrics": expected}
    assert declared["metrics"] == expected


def test_data_sets_templates_and_properties(broker):
    deploy(broker)
    row = {"elements": [{"int_value": 2**32 - 1}, {"string_value": "x"}]}
    table = {"num_of_columns": 2, "columns": ["a", "b"], "types": [3, 12], "rows": [row]}
    unit = {"keys": ["unit"], "values": [{"type": 12, "string_value": "°C"}]}
    lists = {
        "keys": ["all"],
        "values": [{"type": 21, "propertysets_value": {"propertyset": [unit]}}],
    }
    parameter = {"name": "p", "type": 1, "int_value": 255}
    motor = {
        "template_ref": "Motor",
        "parameters": [parameter],
        "metrics": [{"name": "rpm", "datatype": 2}],
    }
    metrics = [
        {"name": "table", "datatype": 16, "dataset_value": table, "properties": lists},
        {"name": "motor", "alias": 1, "datatype": 19, "template_value": motor},
        {"name": "file", "datatype": 18, "bytes_value": b"x", "metadata": {"file_name": "f"}},
    ]
    change = {"alias": 1, "template_value": {"metrics": [{"name": "rpm", "int_value": 65535}]}}
    send(
        broker,
        ("NBIRTH/n", Payload(metrics=metrics, uuid="u", body=b"b").SerializeToString()),
        ("NDATA/n", Payload(metrics=[change]).SerializeToString()),
    )
    declared, changed = (json.loads(one.value) for one in outputs(broker, 2))
    table, motor, file = declared["metrics"]
    assert (declared["uuid"], declared["body"], file["metaData"]) == (
        "u",
        "Yg==",
        {"fileName": "f"},
    )
    assert (table["value"]["types"], table["value"]["rows"]) == (["Int32", "String"], [[-1, "x"]])
    assert table["properties"]["all"]["value"] == [{"unit": {"type": "String", "value": "°C"}}]
    assert motor["value"]["parameters"] == [{"name": "p", "type": "Int8", "value": -1}]
    [change] = changed["metrics"]
    assert change["name"] == "motor"
    assert change["value"]["metrics"] == [{"name": "rpm", "dataType": "Int16", "value": -1}]


@pytest.mark.default
def test_names_outlast_a_crash_and_the_birth_in_the_input(broker):
    send(broker, ("NBIRTH/early", birth({1: "before the deployment"})))
    deploy(broker)
    send(broker, ("NBIRTH/n", birth({1: "old"})), ("NDATA/n", data(1, -1)))
    send(broker, ("NBIRTH/n", birth({1: "new"})))
    outputs(broker, 3)
    send(broker, ("NDATA/n", data(1, -2)))
    outputs(broker, 4)
    broker.kill()
    broker.start()
    send(broker, ("NDATA/n", data(1, -3)))
    outputs(broker, 5)
    broker.stop()
    broker.start()
    broker.cli("topic", "trim", "raw", "--offset", "end")
    assert read(broker, "raw") == []
    broker.kill()
    broker.start()
    send(broker, ("NDATA/n", data(1, -4)), ("NDATA/early", data(1, -5)))
    assert readings(outputs(broker, 7)) == [
        ("old", -1),
        ("new", -2),
        ("new", -3),
        ("new", -4),
        ("before the deployment", -5),
    ]
    assert "rebirth" not in broker.status_text()


def test_an_alias_gets_no_name_rather_than_a_wrong_one(broker):
    deploy(broker, "--var NOT_SPARKPLUG=drop")
    send(
        broker,
        ("DBIRTH/n/a", birth({1: "a"})),
        ("DBIRTH/n/b", birth({1: "b"})),
        ("DDATA/n/a", data(1, 1)),
        ("DBIRTH/n/a", birth({1: "cut off"})[:-1]),
        ("DDATA/n/a", data(1, 2)),
        ("DDATA/n/b", data(1, 3)),
        ("NBIRTH/n", birth({1: "node"})),
        ("OTHER", b"text"),
        ("DDATA/n/b", data(1, 4)),
    )
    assert readings(outputs(broker, 7)) == [("a", 1), (None, 2), ("b", 3), (None, 4)]
    [letter] = read(broker, "decode.dead-letter")
    assert b"truncated" in dict(letter.headers)["_error"]
    assert "partition: 2; ask them for a rebirth" in broker.status_text()
    send(broker, ("DBIRTH/n/a", birth({})), ("DBIRTH/n/b", birth({})))
    wait_until(lambda: "rebirth" not in broker.status_text(), "the end of the warning")
    refused = deploy_builtin(broker, "x", "sparkplug", "-i raw --on ingest", check=False)
    assert refused.returncode != 0 and "only between topics" in refused.stderr


def test_the_page_shows_payloads_decoded(broker):
    many = birth({alias: f"metric <{alias}>" for alias in range(200)})
    send(broker, ("NBIRTH/n", many), ("NDATA/n", data(7, 21)), ("NDATA/n", b"\xff"))
    listed = page.get(broker, "/ui/records", topic="raw").text
    assert '"name":"metric <0>"' in listed and "only the first metrics" in listed
    assert '"alias":7,"timestamp":2,"value":21' in listed
    place = {"topic": "raw", "partition": 0, "offset": 0}
    assert '"name": "metric <199>"' in page.get(broker, "/ui/record", **place).text
    assert many[:4].hex(" ") in page.get(broker, "/ui/record", **place, format="hex").text
