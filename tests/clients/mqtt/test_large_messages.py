"""Paho receives payloads that are streamed from the log, with QoS 2."""

import os
import queue

import paho.mqtt.client as paho
import pytest
from suite import fresh

from support.mqtt_client import PUBREC, Client


@pytest.mark.parametrize("share", ["", "$share/group/"])
@pytest.mark.parametrize("transport", ["tcp", "websockets"])
def test_large_and_small_messages_arrive_whole_and_in_order(port, transport, share):
    topic, events = fresh("large"), queue.Queue()
    reader = paho.Client(
        paho.CallbackAPIVersion.VERSION2, fresh("c"), clean_session=False, transport=transport
    )
    reader.on_subscribe = lambda *arguments: events.put(arguments[3][0].value)
    reader.on_message = lambda _client, _data, message: events.put((message.qos, message.payload))
    reader.connect(
        "127.0.0.1", port if transport == "tcp" else int(os.environ["MQTT_WEBSOCKET_PORT"])
    )
    reader.subscribe(share + topic, 2)
    reader.loop_start()
    try:
        assert events.get(timeout=60) == 2
        payloads = [bytes(range(251)) * 2_000, b"small", bytes(range(241)) * 300, b"last"]
        publisher = Client(port, fresh("p"), timeout=60)
        for packet_id, payload in enumerate(payloads, 1):
            publisher.publish(topic, payload, 2, packet_id)
            publisher.expect(PUBREC, packet_id)
        assert [events.get(timeout=60) for _ in payloads] == [(2, one) for one in payloads]
    finally:
        reader.disconnect()
        reader.loop_stop()
