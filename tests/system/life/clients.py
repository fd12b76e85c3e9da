"""Writing readings to a site, and reading them from any broker."""

import contextlib
import hashlib
import re

from kafka.record.memory_records import MemoryRecords

from life.books import Reading, Violation
from life.plant import ALARMS
from support import producers
from support.kafka import EARLIEST, FETCH_BYTES, LATEST, Connection, Record, batch, checked
from support.mqtt_client import Closed

# What a client meets while brokers restart or elect. `Connection` asserts on any error code.
RETRIABLE = (OSError, AssertionError, Closed)
REQUEST_SECONDS = 20
BATCH_RECORDS = 8


def value(number):
    """About 1 kB, so that a few batches fill a segment."""
    samples = hashlib.sha256(b"%d" % number).hexdigest().encode() * 16
    return b'{"number":%d,"samples":"%s"}' % (number, samples)


def copied_value(number):
    """What the transforms make of `value`."""
    return b'{"number":%d}' % number


def number_of(payload, expected=value):
    found = re.match(rb'\{"number":(\d+)', payload or b"")
    if not found or payload != expected(int(found[1])):
        raise Violation(f"falsified: nobody wrote {payload!r}")
    return int(found[1])


def batches(stored):
    """Yields the offsets and the records of each batch."""
    parsed = MemoryRecords(stored)
    while (one := parsed.next_batch()) is not None:
        yield range(one.base_offset, one.base_offset + one.last_offset_delta + 1), list(one)


@contextlib.contextmanager
def leader(brokers, topic, partition):
    """A connection to the one of `brokers` that leads a partition, and its end offset."""
    for broker in brokers:
        with Connection(broker.bootstrap, REQUEST_SECONDS) as connection:
            try:
                end = connection.offset(topic, partition, LATEST)
            except AssertionError:
                continue
            yield connection, end
            return
    raise AssertionError(f"none of {brokers} leads {topic}-{partition}")


class Cursor:
    """A consumer's position in one partition."""

    def __init__(self, topic, partition, position=0):
        self.topic, self.partition, self.position = topic, partition, position

    def read(self, brokers):
        """Yields the records up to the end. After an error, the next call continues."""
        with leader(brokers, self.topic, self.partition) as (connection, end):
            start = connection.offset(self.topic, self.partition, EARLIEST)
            self.position = max(self.position, start)
            while (before := self.position) < end:
                for offsets, records in batches(self._fetch(connection)):
                    yield from (one for one in records if one.offset >= self.position)
                    self.position = offsets.stop
                assert self.position > before, f"{self.topic}-{self.partition}: nothing at {before}"

    def _fetch(self, connection):
        wanted = {"fetch_offset": self.position, "partition_max_bytes": FETCH_BYTES}
        topics = [{"topic": self.topic, "partitions": [wanted | {"partition": self.partition}]}]
        fields = {"replica_id": -1, "max_wait_ms": 500, "min_bytes": 1, "max_bytes": FETCH_BYTES}
        response = connection.ask("Fetch", 11, topics=topics, forgotten_topics_data=[], **fields)
        return bytes(checked(response.responses[0].partitions[0]).records or b"")


class Sensors:
    """Each attempt has new numbers, so a copy at a destination is never the sensor's."""

    def __init__(self, plant, books, retry):
        self._plant, self._books, self._retry = plant, books, retry

    def write(self, topic, partition):
        """One batch, until it is acknowledged."""
        send, now = self._publish if topic == ALARMS else self._produce, self._plant.timeline.now()
        offsets = self._retry(lambda: send(topic, partition), f"a write to {topic}-{partition}")
        for number, offset in offsets.items():
            self._books.acknowledge(Reading(number, topic, partition, offset, now))

    def _produce(self, topic, partition):
        with leader(self._plant.live(), topic, partition) as (connection, _):
            numbers = self._books.take_numbers(BATCH_RECORDS)
            now_ms = int(self._plant.timeline.now() * 1000)
            records = batch(Record(b"%d" % one, value(one), now_ms) for one in numbers)
            base = connection.produce(topic, partition, records)
        return {number: base + index for index, number in enumerate(numbers)}

    def _publish(self, topic, partition):
        """A PUBACK names no offset, so the messages are read back."""
        gateways, numbers = self._plant.live(), self._books.take_numbers(BATCH_RECORDS)
        with leader(gateways, topic, partition) as (_, end):
            messages = [(f"plant/{topic}", value(one)) for one in numbers]
            producers.publish(gateways[-1].mqtt_port, messages)

        def find():
            records = Cursor(topic, partition, end).read(gateways)
            offsets = {number_of(one.value): one.offset for one in records}
            assert offsets.keys() >= set(numbers), f"{numbers} are not in the log"
            return {number: offsets[number] for number in numbers}

        return self._retry(find, "reading acknowledged messages")
