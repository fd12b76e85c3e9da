"""The same random traffic through our bridge and through Mosquitto's, as the centre sees it.

The differences that are left out here are those of "Compared with Mosquitto's bridge" in
docs/internals/bridge.md.
"""

import contextlib
import time

import pytest

from support import Broker, wait_until
from support.forwarding import bridge_table, retained_values
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, PUBCOMP, PUBREC
from support.relay import Relay

ROUNDS = 14
EXPIRY_SECONDS = 100_000
EVENTS = ["outage", "site restart", "centre restart", "centre loses its state"]


class Way:
    """A centre behind a link, with a persistent subscriber. The site's broker is set later."""

    def __init__(self, stack, make_mosquitto):
        self.centre = make_mosquitto("persistence true")
        self.link = stack.enter_context(contextlib.closing(Relay(f"127.0.0.1:{self.centre.port}")))
        self.seen = []
        self.collect()

    def collect(self):
        """Takes what the centre has queued for its subscriber."""
        reader = Client5(self.centre.port, "reader", clean=False, session_expiry=EXPIRY_SECONDS)
        if not reader.session_present:
            # With Retain As Published.
            reader.subscribe(1, ("site/#", 1 | 8))
        with contextlib.suppress(TimeoutError):
            while True:
                self.seen.append(reader.message(0.5))
        reader.disconnect()

    def restart_centre(self, keeps_state):
        self.link.cut()
        self.collect()
        self.centre.stop()
        if not keeps_state:
            (self.centre.directory / "mosquitto.db").unlink()
        self.centre.start()
        self.collect()

    def has_seen(self, payload):
        self.collect()
        return any(message.payload == payload for message in self.seen)

    def first_copies(self, payloads):
        """The first copy of each message with one of these payloads, in the order of arrival."""
        copies = {}
        for message in self.seen:
            properties = dict(message.properties)
            pairs = properties.pop("user_property", [])
            pairs = [pair for pair in pairs if pair[0] != b"sluice"]
            expiry = properties.pop("message_expiry", [])
            has_expiry = [EXPIRY_SECONDS - 3600 < seconds <= EXPIRY_SECONDS for seconds in expiry]
            if message.payload in payloads:
                copy = (message.topic, message.retain, properties, pairs, has_expiry)
                copies.setdefault(message.payload, copy)
        return copies


def random_message(seeded, number):
    """The arguments of a publish."""
    choices = {
        "payload_format": 1,
        "message_expiry": EXPIRY_SECONDS,
        "content_type": "text/plain",
        "response_topic": f"replies/{number}",
        "correlation_data": seeded.randbytes(seeded.randrange(1, 20)),
        "user_property": [("k", str(seeded.randrange(3))) for _ in range(seeded.randrange(1, 4))],
    }
    message = {name: value for name, value in choices.items() if seeded.random() < 0.3}
    topic = f"{seeded.choice(['plant', 'plant', 'plant', 'office'])}/{seeded.randrange(25)}"
    if seeded.random() < 0.05:
        return {"topic": topic, "payload": b"", "qos": 1, "retain": True}
    payload = b"%d " % number + b"x" * seeded.choice([0, 10, 100, 70_000 * (number % 9 == 0)])
    flags = {"qos": seeded.choice([0, 1, 1, 2]), "retain": seeded.random() < 0.4}
    return message | flags | {"topic": topic, "payload": payload}


def publish_all(port, messages):
    client = Client5(port, "device")
    for packet_id, message in enumerate(messages, 1):
        client.publish(packet_id=packet_id, **message)
        if message["qos"]:
            assert client.acknowledged([PUBACK, PUBREC][message["qos"] - 1], packet_id) < 0x80
        if message["qos"] == 2:
            client.release(packet_id)
            client.acknowledged(PUBCOMP, packet_id)
    client.disconnect()


@pytest.mark.parametrize(("version", "foreign"), [("5", "mqttv50"), ("3.1.1", "mqttv311")])
def test_the_centre_sees_the_same_through_both_bridges(
    tmp_path, make_mosquitto, seeded, version, foreign
):
    with contextlib.ExitStack() as stack:
        ways = ours, theirs = Way(stack, make_mosquitto), Way(stack, make_mosquitto)
        keys = {"forward.prefix": "site/", "protocol.version": version}
        tables = bridge_table(ours.link.port, **keys)
        gateway = stack.enter_context(Broker(tmp_path / "gateway", {"shards": 2}, tables))
        mosquitto = make_mosquitto(
            "persistence true",
            "connection cloud",
            f"address {theirs.link.bootstrap}",
            f"bridge_protocol_version {foreign}",
            'topic plant/# out 1 "" site/',
            "restart_timeout 1",
            "notifications false",
        )
        sent = []

        def publish_round(marker):
            messages = [random_message(seeded, len(sent) + index) for index in range(30)]
            # Its PUBACK shows that the messages with QoS 0 before it are stored.
            messages.append({"topic": "plant/round", "payload": marker, "qos": 1})
            sent.extend(messages)
            for port in (gateway.mqtt_port, mosquitto.port):
                publish_all(port, messages)

        # Mosquitto's bridge queues nothing before its first connection.
        wait_until(lambda: theirs.link.from_centre_bytes, "Mosquitto's bridge")
        time.sleep(0.5)
        events = [*EVENTS, *seeded.choices(EVENTS, k=ROUNDS - len(EVENTS))]
        seeded.shuffle(events)
        for number, event in enumerate(events):
            publish_round(b"before %d" % number)
            for way in ways:
                if event == "outage":
                    way.link.cut()
                elif event != "site restart":
                    way.restart_centre(keeps_state=event == "centre restart")
            if event == "site restart":
                # Mosquitto would lose its queue in a crash.
                seeded.choice([gateway.stop, gateway.kill])()
                mosquitto.stop()
                gateway.start()
                mosquitto.start()
            publish_round(b"during %d" % number)
            for way in ways:
                if way.link.is_cut and (seeded.random() < 0.7 or number == ROUNDS - 1):
                    way.link.mend()
            time.sleep(seeded.uniform(0, 1.5))
        publish_round(b"end")
        # This ends the pause between the attempts to connect.
        gateway.cli("mqtt", "retry", "cloud")
        for way in ways:
            wait_until(lambda way=way: way.has_seen(b"end"), "the last message")

        at_site = retained_values(gateway.mqtt_port, "plant/#")
        assert at_site == retained_values(mosquitto.port, "plant/#")
        expected = {f"site/{topic}": payload for topic, payload in at_site.items()}
        wait_until(lambda: retained_values(ours.centre.port) == expected, "the retained values")
        # After an outage, Mosquitto's queue overwrites a newer retained message with QoS 0.
        last_qos = {f"site/{one['topic']}": one["qos"] for one in sent if one.get("retain")}
        differing = retained_values(theirs.centre.port).items() ^ expected.items()
        assert [topic for topic, _ in differing if last_qos[topic]] == []
        forwarded = [one for one in sent if one["topic"].startswith("plant/") and one["payload"]]
        reliable = {message["payload"] for message in forwarded if message["qos"]}
        our_copies = ours.first_copies(reliable)
        assert our_copies == theirs.first_copies(reliable)
        # Mosquitto's bridge reorders messages after an outage, so only our order is checked.
        for topic in {message["topic"] for message in forwarded}:
            payloads = [one["payload"] for one in forwarded if one["topic"] == topic and one["qos"]]
            assert [payload for payload in our_copies if payload in payloads] == payloads
        arrived = {message.payload for message in ours.seen} - {b""}
        assert arrived == {message["payload"] for message in forwarded}
