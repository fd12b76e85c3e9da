"""Clients that keep working while their broker is killed, and remember what it acknowledged."""

import contextlib
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka
from machine import PATIENCE_SECONDS

from support import mqtt_client

RECONNECT_SECONDS = 0.5
KAFKA_SETTINGS = {"reconnect.backoff.max.ms": 1000, "log_level": 0}


def payload(key, size):
    """The value that belongs to a key. Half of it compresses."""
    return random.Random(key).randbytes(size // 2).ljust(size, b".")


class KafkaProducer:
    """An idempotent producer with `window` records in flight."""

    def __init__(self, bootstrap, topic, partitions, codec, size, window):
        self.topic, self.partitions, self.size, self.window = topic, partitions, size, window
        self.name = f"{topic}/{codec}"
        self.acknowledged = []  # partition, offset, key
        self.errors = []
        settings = {
            "bootstrap.servers": bootstrap,
            "enable.idempotence": True,
            "compression.type": codec,
            "message.timeout.ms": 0,
        }
        self.client = confluent_kafka.Producer(KAFKA_SETTINGS | settings)

    def progress(self):
        assert not self.errors, f"{self.name}: {self.errors}"
        return len(self.acknowledged)

    def run(self, stopping):
        sent = 0
        while not stopping.is_set():
            while sent - self.progress() < self.window:
                key = f"{self.name}/{sent}".encode()
                partition = sent % self.partitions
                self.client.produce(
                    self.topic, payload(key, self.size), key, partition, on_delivery=self._delivered
                )
                sent += 1
            self.client.poll(0.1)

    def _delivered(self, error, record):
        if error:
            self.errors.append(error)
        else:
            self.acknowledged.append((record.partition(), record.offset(), record.key()))


def consumer(bootstrap, group):
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": group,
        "auto.offset.reset": "earliest",
        "check.crcs": True,
        "enable.partition.eof": True,
    }
    return confluent_kafka.Consumer(KAFKA_SETTINGS | settings)


class KafkaConsumer:
    """A member of a group that commits its offsets."""

    name = "consumer"

    def __init__(self, bootstrap, topics):
        self.client = consumer(bootstrap, "load")
        self.client.subscribe(topics)
        self.received = 0

    def progress(self):
        return self.received

    def run(self, stopping):
        while not stopping.is_set():
            self.received += sum(not one.error() for one in self.client.consume(100, 0.1))


class MqttClient:
    """Repeats `exchange` on a connection, and connects again when that is lost."""

    def __init__(self, port, name):
        self.port, self.name = port, name
        self.completed = 0

    def progress(self):
        return self.completed

    def run(self, stopping):
        while not stopping.wait(RECONNECT_SECONDS):
            with contextlib.suppress(OSError, mqtt_client.Closed):
                client = mqtt_client.Client(self.port, self.name, timeout=60, keep_alive=0)
                with contextlib.closing(client):
                    self.connected(client)
                    while not stopping.is_set():
                        self.exchange(client)
                        self.completed += 1

    def connected(self, client):
        pass


class MqttPublisher(MqttClient):
    """Publishes NAME/0, NAME/1, ... with QoS 1, each until it is acknowledged."""

    def exchange(self, client):
        packet_id = self.completed % 65535 + 1
        client.publish(f"plant/{self.name}", f"{self.name}/{self.completed}", 1, packet_id)
        client.expect(mqtt_client.PUBACK, packet_id)


class MqttSubscriber(MqttClient):
    def connected(self, client):
        assert client.subscribe(1, ("plant/#", 1)) == [1]

    def exchange(self, client):
        client.message()


@contextlib.contextmanager
def running(clients):
    """Runs each client on a thread. Yields a function that returns the progress of each."""
    stopping = threading.Event()
    with ThreadPoolExecutor(len(clients)) as threads:
        futures = [threads.submit(client.run, stopping) for client in clients]

        def progress():
            for future in futures:
                if future.done():
                    future.result()
            return {client.name: client.progress() for client in clients}

        try:
            yield progress
        finally:
            stopping.set()
    progress()


def read_topic(bootstrap, topic, partitions):
    """Yields all records, with their checksums verified."""
    with contextlib.closing(consumer(bootstrap, "verifier")) as client:
        unfinished = set(range(partitions))
        client.assign([confluent_kafka.TopicPartition(topic, index, 0) for index in unfinished])
        while unfinished:
            record = client.poll(PATIENCE_SECONDS)
            assert record is not None, f"{topic}: partitions {unfinished} did not end"
            if not record.error():
                yield record
            else:
                assert record.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, (
                    record.error()
                )
                unfinished.discard(record.partition())
