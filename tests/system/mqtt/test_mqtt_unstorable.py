"""A message that can never be stored does not block the later ones of its client."""

import contextlib

import pytest

from support import Broker, free_port
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, PUBCOMP, PUBREC, Client, Closed, publish_packet
from support.rules import findings
from support.secure import table
from support.transforms import read

# By a part of the warning.
UNSTORABLE = {
    "ACLs": ("denied", b"1"),
    "schema": ("plant/checked", b"text"),
    "max.message.bytes": ("plant/small", bytes(3000)),
    "exceeds the limit": ("plant/small", b"\xc0\0" * 200_000),
    "1024 bytes": ("plant/" + "x" * 1024, b"1"),
    "control character": ("plant/small\r", b"1"),
    "$SYS": ("$SYS/uptime", b"1"),
}


@contextlib.contextmanager
def gateway(directory, settings=None):
    """Yields the broker, and a function that connects its sensor."""
    port = free_port()
    listener = {"name": "plant", "protocol": "mqtt", "listen": f"127.0.0.1:{port}"}
    settings = {
        "mqtt.rules": "plant/+ -> {1}",
        "mqtt.packet.max.bytes": "100K",
        "schemas.listen": f"127.0.0.1:{free_port()}",
    } | (settings or {})
    tables = table("listener", listener | {"authentication": "sasl"})
    with Broker(directory, settings, tables) as broker:
        broker.cli("user", "create", "boiler", stdin="boiler-password\n")
        broker.cli("acl", "create", "--user", "boiler", "--allow", "write", "--mqtt", "plant/#")
        (schema := directory / "number.json").write_text('{"type": "number"}')
        registry = f"http://{settings['schemas.listen']}"
        broker.cli("schema", "register", "number", schema, "--registry", registry)
        broker.cli("topic", "create", "checked", "-c", "sluice.value.schema.subject=number")
        broker.cli("topic", "create", "small", "-c", "max.message.bytes=2000")
        login = {"user": "boiler", "password": "boiler-password"}
        yield broker, lambda: Client(port, "boiler-7", clean=False, **login)


@pytest.mark.parametrize("qos", [pytest.param(1, marks=pytest.mark.default), 2])
def test_it_is_dropped_alone_and_its_client_is_named(tmp_path, qos):
    with gateway(tmp_path) as (broker, connect):
        sensor, good = connect(), [("plant/small", b"%300d" % one) for one in range(20)]
        for count, (cause, bad) in enumerate(UNSTORABLE.items(), 1):
            burst = dict(enumerate([*good[:10], bad, ("plant/checked", b"1"), *good[10:]], 1))
            sensor.send(b"".join(publish_packet(*one, qos, at) for at, one in burst.items()))
            for number in burst:
                sensor.expect(PUBACK if qos == 1 else PUBREC, number)
            for number in burst if qos == 2 else ():
                sensor.release(number)
                sensor.expect(PUBCOMP, number)
            assert [int(one.value) for one in read(broker, "small")] == [*range(20)] * count
            assert [one.value for one in read(broker, "checked")] == [b"1"] * count
            [warning] = findings(broker, "mqtt clients")
            assert all(one in warning for one in (f"dropped {count} ", '"boiler-7"', cause))
        assert not read(broker, "mqtt")


def test_the_key_keeps_the_disconnect(tmp_path):
    with gateway(tmp_path, {"mqtt.when.refused": "disconnect"}) as (broker, connect):
        for cause, bad in UNSTORABLE.items():
            sensor = connect()
            with contextlib.suppress(Closed):
                sensor.publish(*bad, 1, 1)
            assert sensor.ends() == [], cause
        assert not findings(broker, "mqtt clients")


# The topic, the payload, the properties, and the reason code of MQTT 5.
OVER_A_LIMIT = [
    ("large", bytes(200_000), {}, 0x97),
    ("x" * 1025, b"1", {}, 0x90),
    ("control\r", b"1", {}, 0x90),
    ("properties", b"1", {"user_property": [("a", "b")] * 1025}, 0x97),
]


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_an_mqtt_5_client_gets_a_reason_code_and_stays_connected(tmp_path, qos):
    with Broker(tmp_path, {"mqtt.packet.max.bytes": "100K"}) as broker:
        sensor = Client5(broker.mqtt_port, "node-red", session_expiry=600)
        for number, (topic, payload, properties, code) in enumerate(OVER_A_LIMIT, 1):
            sensor.publish(topic, payload, qos, 100 + number, **properties)
            sensor.publish("reading", str(number), 1, number)
            if qos:
                assert sensor.acknowledged(PUBACK if qos == 1 else PUBREC, 100 + number) == code
            assert sensor.acknowledged(PUBACK, number) == 0
        assert [record.value for record in read(broker, "mqtt")] == [b"1", b"2", b"3", b"4"]
        [warning] = findings(broker, "mqtt clients")
        assert 'dropped 4 messages of MQTT client "node-red"' in warning


@pytest.mark.parametrize("topic", ["room #1", b"20\xb0C", ""])
def test_an_invalid_topic_closes_the_connection_only_after_its_acknowledgement(tmp_path, topic):
    with Broker(tmp_path) as broker:
        sensor = Client(broker.mqtt_port, "sensor", clean=False)
        sensor.publish(topic, "1", 1, 7)
        assert sensor.ends() == [(PUBACK, 0, b"\0\x07")]
        assert '"sensor"' in findings(broker, "mqtt clients")[0]
