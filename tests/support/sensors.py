"""MQTT devices that publish on a timer, or sleep after each acknowledgement."""

import heapq
import json
import random
import selectors
import threading
import time
from typing import Self

from kafka.record.memory_records import MemoryRecords

from support.broker import Broker
from support.kafka import LATEST, Connection
from support.mirror_tables import completed
from support.mqtt_client import Client
from support.waiting import wait_until

PUBREC = 5
TOPIC = "readings"
SETTINGS = {"mqtt.rules": f"site/# -> {TOPIC}"}


def mirror_table(centre: Broker) -> str:
    """A mirror of the readings, with default settings."""
    names = f'name = "hq"\nsite = "plant"\ntopics = ["{TOPIC}"]\n'
    return completed(f'[[mirror]]\n{names}bootstrap = "{centre.bootstrap}"\n')


def mirrored(centre: Broker) -> int:
    """How many readings have reached the centre."""
    with Connection(centre.bootstrap) as connection:
        topics = connection.ask("Metadata", 1, topics=None).topics
        return sum(
            connection.offset(topic.name, partition.partition_index, LATEST)
            for topic in topics
            for partition in topic.partitions
            if topic.name.endswith(TOPIC) and partition.error_code == 0
        )


def batch_sizes(leader: Broker, topic: str = TOPIC, partition: int = 0) -> list[int]:
    """The number of offsets in each batch of a partition."""
    sizes: list[int] = []
    with Connection(leader.bootstrap) as connection:
        end = connection.offset(topic, partition, LATEST)
        while sum(sizes) < end:
            batches = MemoryRecords(connection.fetch(topic, partition, sum(sizes)))
            while (found := batches.next_batch()) is not None:
                sizes.append(found.last_offset_delta + 1)
    return sizes


class Sensors:
    """Inside `with`, each of `count` devices sends one JSON reading a second."""

    def __init__(
        self,
        ports: list[int],
        qos: int,
        retain: bool = False,
        count: int = 100,
        *,
        own_addresses: bool = False,
    ) -> None:
        def address(index: int) -> str | None:
            return f"127.1.{index >> 8}.{index & 255}" if own_addresses else None

        self.qos, self.retain = qos, retain
        self.clients = [
            Client(
                ports[index % len(ports)], f"sensor-{index}", clean=qos < 2, source=address(index)
            )
            for index in range(count)
        ]
        self.sent = 0
        self.payload_bytes = 0
        # Each reading has these too.
        self.more_fields: dict[str, str] = {}
        # Seconds from a publish to its last acknowledgement.
        self.latencies: list[float] = []
        self._unanswered: dict[int, float] = {}
        self._is_sending = self._is_running = True
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        # Creates the topics.
        self.clients[0].publish("site/0", "{}", 1, 1, retain=self.retain)
        self.clients[0].receive()
        self.sent = 1
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_sending = False
        try:
            assert self._thread.is_alive(), "a device has lost its connection"
            wait_until(lambda: not self._unanswered, "the last acknowledgements")
        finally:
            self._is_running = False
            self._thread.join()
            for client in self.clients:
                client.disconnect()

    def _run(self) -> None:
        draw = random.Random(1)
        phases, start = sorted(draw.random() for _ in self.clients), time.monotonic()
        with selectors.DefaultSelector() as selector:
            for client in self.clients:
                selector.register(client.socket, selectors.EVENT_READ, client)
            while self._is_running:
                second, index = divmod(self.sent, len(self.clients))
                wait = start + second + phases[index] - time.monotonic()
                if wait <= 0 and self._is_sending:
                    self._publish(index, draw.uniform(15, 30))
                for key, _ in selector.select(wait if self._is_sending else 0.01):
                    self._receive(key.data)

    def _publish(self, index: int, celsius: float) -> None:
        fields = {"device": index, "time": time.time(), "celsius": round(celsius, 2)}
        reading = json.dumps(fields | self.more_fields)
        self.payload_bytes += len(reading)
        packet_id = self.sent % 65_535 + 1
        if self.qos:
            self._unanswered[packet_id] = time.monotonic()
        self.clients[index].publish(
            f"site/{index}", reading, self.qos, packet_id, False, self.retain
        )
        self.sent += 1

    def _receive(self, client: Client) -> None:
        while True:
            kind, _, body = client.receive()
            packet_id = int.from_bytes(body[:2])
            if kind == PUBREC:
                client.release(packet_id)
            else:
                self.latencies.append(time.monotonic() - self._unanswered.pop(packet_id))
            if not client.buffer:
                return


class SleepingSensors(Sensors):
    """The usual loop of firmware: publish, wait for the acknowledgement, and sleep."""

    sleep_seconds = 1.0

    def _run(self) -> None:
        draw = random.Random(1)
        start = time.monotonic()
        wake_ups = sorted((start + draw.random(), index) for index in range(len(self.clients)))
        # The clocks of devices differ, and so does the time that a reading takes.
        sleeps = [self.sleep_seconds * draw.uniform(0.9, 1.0) for _ in self.clients]
        with selectors.DefaultSelector() as selector:
            for index, client in enumerate(self.clients):
                selector.register(client.socket, selectors.EVENT_READ, index)
            while self._is_running:
                wait = wake_ups[0][0] - time.monotonic() if wake_ups and self._is_sending else 0.01
                if wait <= 0:
                    self._publish(heapq.heappop(wake_ups)[1], draw.uniform(15, 30))
                for key, _ in selector.select(wait):
                    self._receive(self.clients[key.data])
                    heapq.heappush(wake_ups, (time.monotonic() + sleeps[key.data], key.data))
