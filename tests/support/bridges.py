"""The state of a bridge, and the messages on both of its sides."""

import json
import time
import urllib.request

from confluent_kafka import KafkaException

from support.mqtt_client import PUBACK, Client
from support.mqtt_publishers import values_by_topic


def bridge(broker):
    """What the gateway says of its bridge."""
    with urllib.request.urlopen(f"http://127.0.0.1:{broker.admin_port}/mqtt", timeout=5) as answer:
        return json.load(answer)["bridges"][0]


def until(look, seconds=20):
    deadline = time.monotonic() + seconds
    while not (found := look()):
        assert time.monotonic() < deadline, "not in time"
        time.sleep(0.05)
    return found


def publish(port, topic, *payloads, qos=1, **options):
    client = Client(port, "somebody")
    for number, payload in enumerate(payloads, 1):
        client.publish(topic, payload, qos, number, **options)
        if qos:
            client.expect(PUBACK, number)
    client.disconnect()


def stored(broker, topic="mqtt"):
    """Values by key; nothing while the topic is not there or not led."""
    try:
        return values_by_topic(broker.bootstrap, topic)
    except KeyError, KafkaException:
        return {}
