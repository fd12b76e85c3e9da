"""Topics that require a schema, over Kafka, MQTT and HTTP."""

import json
import os
import random

import pytest

from support import Broker, http_ingest, wait_until
from support.kafka import Connection
from support.mqtt5_client import Client5
from support.registry import avro, batch_of, listen, serialised

INVALID_RECORD, PUBACK, IMPLEMENTATION_SPECIFIC = 87, 4, 0x83
KELVIN = {"type": "object", "properties": {"t": {"minimum": 0}}, "required": ["t"]}


@pytest.mark.default
def test_a_topic_takes_only_ids_of_its_subject(broker):
    broker.cli("topic", "create", "t", "-c", "confluent.value.schema.validation=true")
    other = broker.registry.register("other-value", avro("x"))
    with Connection(broker.bootstrap) as kafka:
        assert (
            kafka.try_produce("t", 0, batch_of(serialised(other, 1))).error_code == INVALID_RECORD
        )
        # At once, although the shard has just learnt that the subject is empty.
        own = broker.registry.register("t-value", avro("a"))
        kafka.produce("t", 0, batch_of(serialised(own, 1), None))
        refused = kafka.try_produce("t", 0, batch_of(serialised(own, 2), b"plain"))
        assert [one.batch_index for one in refused.record_errors] == [1]
        assert [one.value for one in kafka.read("t")] == [serialised(own, 1), None]
    assert "does not begin with a schema id" in refused.error_message


def test_plain_json_of_sensors_is_validated_message_by_message(tmp_path):
    broker = Broker(tmp_path)
    registry, address = listen(broker), http_ingest.listen(broker)
    with broker:
        registry.register("kelvin", {"schemaType": "JSON", "schema": json.dumps(KELVIN)})
        broker.cli("topic", "create", "mqtt", "-c", "sluice.value.schema.subject=kelvin")
        payloads = [b'{"t":1}', b'{"t":-1}', b'{"t":2}', b"{", b'{"t":3}']
        client = Client5(broker.mqtt_port, "sensor")
        for number, payload in enumerate(payloads, 1):
            client.publish("mqtt/boiler", payload, qos=1, packet_id=number)
        reasons = [client.acknowledged(PUBACK, number) for number in range(1, 6)]
        assert reasons == [0, IMPLEMENTATION_SPECIFIC] * 2 + [0]
        reply = http_ingest.Http(address).post("/topics/mqtt", b'{"t":-2}')
        assert reply.status == 422 and "at '/t'" in reply.json["message"]
        with Connection(broker.bootstrap) as kafka:
            assert [one.value for one in kafka.read("mqtt")] == payloads[::2]
        wait_until(lambda: "does not follow subject kelvin" in broker.status_text(), "the verdict")
        assert 'client "sensor", topic mqtt: its schema' in broker.status_text()


@pytest.mark.parametrize("fault", ["mistyped", "avro"])
def test_a_subject_that_cannot_validate_leaves_readings_with_the_sensor(broker, fault):
    from paho.mqtt.client import Client

    broker.registry.register("kelvin", {"schemaType": "JSON", "schema": json.dumps(KELVIN)})
    broker.registry.register("avro", avro("t"))
    broker.cli("topic", "create", "mqtt", "-c", f"sluice.value.schema.subject={fault}")
    sensor = Client("sensor", clean_session=False)
    sensor.connect(broker.host, broker.mqtt_port)
    sensor.loop_start()
    try:
        sent = sensor.publish("boiler", b'{"t":1}', qos=1)
        wait_until(lambda: f"subject {fault}" in broker.log(), "the refusal")
        broker.cli("topic", "alter", "mqtt", "-c", "sluice.value.schema.subject=kelvin")
        wait_until(sent.is_published, "the acknowledgement")
    finally:
        sensor.disconnect()
        sensor.loop_stop()
    with Connection(broker.bootstrap) as kafka:
        assert [one.value for one in kafka.read("mqtt")] == [b'{"t":1}']


def test_a_retained_message_of_a_validated_topic_can_be_cleared(broker):
    broker.registry.register("kelvin", {"schemaType": "JSON", "schema": json.dumps(KELVIN)})
    broker.cli("topic", "create", "mqtt", "-c", "sluice.value.schema.subject=kelvin")
    client, reasons = Client5(broker.mqtt_port, "sensor"), []
    for payload, retain in [(b'{"t":1}', True), (b"", False), (b"", True)]:
        client.publish("boiler", payload, qos=1, packet_id=1, retain=retain)
        reasons.append(client.acknowledged(PUBACK, 1))
    assert reasons == [0, IMPLEMENTATION_SPECIFIC, 0]
    with Connection(broker.bootstrap) as kafka:
        assert [one.value for one in kafka.read("mqtt")] == [b'{"t":1}', None]


def random_value(chance, depth=2):
    if not depth or chance.random() < 0.3:
        return chance.choice([None, 2, 3, 2.5, -4, "", "a", "ab", "éé"])
    inner = [random_value(chance, depth - 1) for _ in range(chance.randrange(4))]
    return chance.choice([inner, dict(zip(chance.sample("abc", 3), inner, strict=False))])


def random_schema(chance, draft, depth=3):
    def inner():
        return random_schema(chance, draft, depth - 1) if chance.random() < 0.85 else False

    makers = {
        "type": lambda: chance.sample(
            ["null", "integer", "number", "string", "array", "object"], 4
        ),
        "minimum maximum exclusiveMinimum exclusiveMaximum multipleOf": lambda: chance.choice(
            [2, 3]
        ),
        "minLength maxLength minItems maxItems minProperties maxProperties": lambda: 2,
        "const": lambda: random_value(chance, 1),
        "enum": lambda: [2.0, "a", [], {}],
        "required": lambda: chance.sample("abc", 1),
        "pattern": lambda: chance.choice(["^.$", "a(?!b)"]),
        "uniqueItems": lambda: True,
        "minContains maxContains": lambda: chance.randrange(3),
        "dependentRequired": lambda: {"a": ["b"]},
    }
    if depth:
        makers |= {
            "not if then else items contains propertyNames additionalProperties": inner,
            "unevaluatedItems unevaluatedProperties": inner,
            "allOf anyOf oneOf prefixItems": lambda: [inner(), inner()],
            "properties patternProperties dependentSchemas": lambda: {
                chance.choice("abc"): inner()
            },
        }
        if "07" in draft:
            makers["dependencies"] = lambda: {"a": ["b"], "c": inner()}
    keywords = [(name, make) for names, make in makers.items() for name in names.split()]
    return {name: make() for name, make in chance.sample(keywords, 1 + 2 * depth)}


@pytest.mark.parametrize(
    "draft",
    ["http://json-schema.org/draft-07/schema#", "https://json-schema.org/draft/2020-12/schema"],
)
def test_verdicts_agree_with_pythons_jsonschema(broker, draft):
    from jsonschema.validators import validator_for

    chance, verdicts = random.Random(os.environ.get("TEST_SEED", "1")), []
    with Connection(broker.bootstrap) as kafka:
        for topic in (f"t{number}" for number in range(10)):
            cases = {str(number): random_schema(chance, draft) for number in range(20)}
            schema = {"$schema": draft, "properties": cases}
            broker.registry.register(topic, {"schemaType": "JSON", "schema": json.dumps(schema)})
            broker.cli("topic", "create", topic, "-c", f"sluice.value.schema.subject={topic}")
            oracle = validator_for(schema)(schema)
            for name in list(cases) * 10:
                value = {name: random_value(chance)}
                verdicts.append(0 if oracle.is_valid(value) else INVALID_RECORD)
                response = kafka.try_produce(topic, 0, batch_of(json.dumps(value).encode()))
                assert response.error_code == verdicts[-1], (cases[name], value, response)
    assert min(verdicts.count(0), verdicts.count(INVALID_RECORD)) > 300
