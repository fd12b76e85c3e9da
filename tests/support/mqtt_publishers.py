"""MQTT publishers that remember what was acknowledged."""

import collections
import threading

from confluent_kafka import Consumer, TopicPartition

from support.mqtt_client import PUBACK, PUBCOMP, PUBREC, Client, Closed


class Publisher(threading.Thread):
    """Publishes numbers in order, a window at a time; sends again what was not acknowledged."""

    def __init__(self, port, number, stop):
        super().__init__()
        self.port, self.name_, self.stop = port, f"sensor-{number}", stop
        self.topic = f"plant/{number}"
        self.acknowledged, self.next_number = 0, 1

    def run(self):
        while not self.stop.is_set():
            try:
                self.session()
            except Closed, OSError, AssertionError:
                self.stop.wait(0.02)

    def session(self):
        client = Client(self.port, self.name_, clean=False, timeout=5)
        while not self.stop.is_set():
            first = self.acknowledged + 1
            numbers = range(first, first + 8)
            for number in numbers:
                again = number < self.next_number
                client.publish(self.topic, str(number), 1, identifier(number), dup=again)
                self.next_number = max(self.next_number, number + 1)
            for number in numbers:
                client.expect(PUBACK, identifier(number))
                self.acknowledged = number
        client.disconnect()


class ExactPublisher(Publisher):
    """The same with QoS 2: four at a time, each through all of its packets, over any number of
    connections."""

    WINDOW = 4

    def __init__(self, port, number, stop):
        super().__init__(port, number, stop)
        self.open = {}
        self.was_connected = False
        self.lost_sessions = 0

    def session(self):
        client = Client(self.port, self.name_, clean=False, timeout=5)
        if client.code != 0:
            # The disk is gone and the broker not yet: nothing is said of the session.
            client.close()
            raise Closed(f"CONNACK {client.code}")
        if self.was_connected and not client.session_present:
            self.lost_sessions += 1
        self.was_connected = True
        for number, state in self.open.items():
            self.send(client, number, state, dup=True)
        while not self.stop.is_set() or self.open:
            while len(self.open) < self.WINDOW and not self.stop.is_set():
                number = self.next_number
                # Counted before it is sent: a send that fails may have arrived all the same.
                self.next_number += 1
                self.open[number] = "published"
                self.send(client, number, "published", dup=False)
            kind, _, body = client.receive()
            number = next(n for n in self.open if identifier(n) == int.from_bytes(body[:2], "big"))
            if kind == PUBREC:
                self.acknowledged = max(self.acknowledged, number)
                self.open[number] = "received"
                client.release(identifier(number))
            else:
                assert kind == PUBCOMP
                self.open.pop(number)
        client.disconnect()

    def send(self, client, number, state, dup):
        if state == "published":
            client.publish(self.topic, str(number), 2, identifier(number), dup=dup)
        else:
            client.release(identifier(number))

    def run(self):
        while not self.stop.is_set() or self.open:
            try:
                self.session()
            except Closed, OSError:
                self.stop.wait(0.02)


def identifier(number):
    return (number - 1) % 60000 + 1


def values_by_key(bootstrap, topic):
    """The numbers of each publisher, in the order of the log."""
    values = values_by_topic(bootstrap, topic)
    return collections.defaultdict(
        list, {key: [int(value) for value in found] for key, found in values.items()}
    )


def values_by_topic(bootstrap, topic="mqtt"):
    consumer = Consumer(
        {"bootstrap.servers": bootstrap, "group.id": "judge", "enable.auto.commit": False}
    )
    found = collections.defaultdict(list)
    for partition in consumer.list_topics(topic, timeout=60).topics[topic].partitions:
        place = TopicPartition(topic, partition, 0)
        _, end = consumer.get_watermark_offsets(place, timeout=60)
        consumer.assign([place])
        offset = 0
        while offset < end:
            message = consumer.poll(10)
            assert message is not None and message.error() is None
            offset = message.offset() + 1
            found[message.key().decode()].append(message.value())
    consumer.close()
    return found


def retain_all(client, messages):
    """Publishes with QoS 1 and returns the reason codes."""
    reasons = []
    for start in range(0, len(messages), 60):
        window = list(enumerate(messages[start : start + 60], 1))
        for packet_id, (topic, payload) in window:
            client.publish(topic, payload, 1, packet_id, retain=True)
        reasons += [client.acknowledged(PUBACK, packet_id) for packet_id, _ in window]
    return reasons
