"""Topics that require a schema, over Kafka, MQTT and HTTP."""

import json

import pytest

from mqtt5_client import Client5
from support import Broker, http_ingest, wait_until
from support.kafka import Connection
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
        wait_until(lambda: "topic's schema" in broker.status_text(), "the verdict")
