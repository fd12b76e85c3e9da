"""Odd messages that Mosquitto delivers, and odd packets that it accepts."""

import pytest

from support import Broker, live
from support.mqtt5_client import Client5
from support.mqtt_client import CONNACK, PUBACK, PUBCOMP, PUBREC, SUBACK, Client, packet, string

LATIN_1 = "21.5 °C".encode("latin-1")


@pytest.fixture(params=[pytest.param("live", marks=pytest.mark.default), "committed", "Mosquitto"])
def port(request, tmp_path):
    if request.param == "Mosquitto":
        yield request.getfixturevalue("make_mosquitto")().port
        return
    with Broker(tmp_path, {"mqtt.live.delivery": request.param == "live"}) as broker:
        yield broker.mqtt_port


def subscriber(port):
    client = Client5(port)
    assert client.subscribe(1, ("room/#", 1)) == [1]
    return client


def test_text_that_is_wrongly_marked_as_utf_8_is_delivered(port):
    panel = subscriber(port)
    sensor = Client5(port, will=("room/last", LATIN_1, 1, {"payload_format": 1}))
    for qos in (0, 1):
        sensor.publish("room/temperature", LATIN_1, qos, 1, payload_format=1)
    assert sensor.acknowledged(PUBACK, 1) == 0
    sensor.close()
    for topic in ("room/temperature", "room/temperature", "room/last"):
        message = panel.message()
        assert (message.topic, message.payload) == (topic, LATIN_1)
        assert message.properties == {"payload_format": [1]}


def test_an_expiry_of_0_is_none(port):
    panel = subscriber(port)
    button = Client5(port, will=("room/last", "3", 1, {"message_expiry": 0}))
    for qos in (0, 1, 2):
        button.publish("room/bell", str(qos), qos, qos, retain=True, message_expiry=0)
    assert (button.acknowledged(PUBACK, 1), button.acknowledged(PUBREC, 2)) == (0, 0)
    button.release(2)
    assert live.payloads(panel, 3) == ["0", "1", "2"]
    assert live.payloads(subscriber(port), 1) == ["2"]
    button.close()
    assert live.payloads(panel, 1) == ["3"]


@pytest.mark.parametrize("odd", [{"response_topic": ""}, {"subscription_identifier": 7}])
def test_a_property_without_a_meaning_ends_no_connection(port, odd):
    panel = subscriber(port)
    relay = Client5(port)
    relay.publish("room/temperature", "21", 1, 1, **odd)
    assert relay.acknowledged(PUBACK, 1) == 0
    message = panel.message()
    assert message.payload == b"21" and "subscription_identifier" not in message.properties


def test_a_client_of_mqtt_3_1_may_set_unused_flags(port):
    client = Client(port, connect=False)
    # QoS 1 in the fixed header. A will's QoS, a user name and a password, all without their fields.
    client.send(packet(0x12, string("MQIsdp") + b"\3\xca\0\x3c" + string("app")))
    assert client.receive() == (CONNACK, 0, b"\0\0")
    client.send(packet(0x80, b"\0\1" + string("room/light") + b"\0"))
    client.expect(SUBACK, 1)
    client.publish("room/door", "open", qos=2, packet_id=2)
    client.expect(PUBREC, 2)
    client.send(packet(0x60, b"\0\2"))
    client.expect(PUBCOMP, 2)
    client.publish("room/light", "on")
    assert client.message()[:2] == ("room/light", b"on")
