"""The ways in which tests write to a broker. Each returns once all is acknowledged."""

import time

from confluent_kafka import Producer

from .kafka import Connection, Record, batch
from .mqtt_client import PUBACK, Client, publish_packet
from .waiting import PATIENCE_SECONDS

# MQTT messages in flight.
WINDOW = 50


def records_of(values, key=None):
    """Records of the present moment with these texts or bytes as values."""
    now_ms = int(time.time() * 1000)
    encoded = (value.encode() if isinstance(value, str) else value for value in values)
    return [Record(key, value, now_ms) for value in encoded]


def produce(broker, topic, values, partition=0, key=None):
    """Sends one batch in one request, without retries, and returns its offset."""
    with Connection(broker.bootstrap) as connection:
        return connection.produce(topic, partition, batch(records_of(values, key)))


def produce_at(broker, topic, value, timestamp_ms):
    """Sends one record with this timestamp to partition 0."""
    with Connection(broker.bootstrap) as connection:
        connection.produce(topic, 0, batch([Record(None, value, timestamp_ms)]))


def deliver(broker, topic, values, settings=None, **fields):
    """Sends through librdkafka, which retries. `fields` are arguments of `Producer.produce`."""
    errors = []
    defaults = {"bootstrap.servers": broker.bootstrap, "log_level": 0}
    reports = {"on_delivery": lambda error, _: error and errors.append(error)}
    producer = Producer(defaults | reports | (settings or {}))
    for value in values:
        producer.produce(topic, value, **fields)
        producer.poll(0)
    assert producer.flush(PATIENCE_SECONDS) == 0 and not errors, errors[:3]


def publish(port, messages, retain=False):
    """Publishes pairs of topic and payload over MQTT, with QoS 1."""
    client, waiting = Client(port, "sensor"), list(messages)
    for first in range(0, len(waiting), WINDOW):
        window = list(enumerate(waiting[first : first + WINDOW], 1))
        packets = (publish_packet(*pair, 1, number, retain=retain) for number, pair in window)
        client.send(b"".join(packets))
        for number, _ in window:
            client.expect(PUBACK, number)
    client.disconnect()


def publish_in_turn(client, topics, payload, retain=False):
    """Publishes to each topic with QoS 1 after the previous PUBACK, and then disconnects."""
    for topic in topics:
        client.publish(topic, payload, qos=1, packet_id=1, retain=retain)
        client.expect(PUBACK, 1)
    client.disconnect()
