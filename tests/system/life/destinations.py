"""The places where readings must arrive. Each looks for itself, and trusts no broker's report."""

import contextlib
import functools
import struct

import zstandard

from life.books import Account, Violation, check_time
from life.clients import RETRIABLE, Cursor, batches, copied_value, number_of, value
from life.plant import BRIDGE, COPIES, HISTORY, MIRROR, TOPICS, places
from support.mqtt_client import Client
from support.origins import source_position


class Destination(Account):
    """`poll(topic)` books what has arrived since its last call, or raises a retriable error."""

    # A pattern of the warning that the verdict owes while this destination gets nothing.
    subject = None

    def __init__(self, plant, books, *arguments, **options):
        super().__init__(*arguments, **options)
        self.plant, self.books = plant, books

    def take(self, payload, expected=value):
        number = number_of(payload, expected)
        if number >= self.books.next_number:
            raise Violation(f"falsified: {self} got number {number}, which is not of this site")
        if reading := self.books.readings.get(number):
            self.receive(reading)
        return reading


class Consumer(Destination):
    """Reads the topics themselves, from both tiers."""

    def __init__(self, plant, books, topics=TOPICS, brokers=None):
        super().__init__(plant, books, "consumer", "", topics)
        self._brokers = brokers
        self.clear()

    def clear(self):
        super().clear()
        self._cursors = {place: Cursor(*place) for place in places(self.topics)}

    def is_concerned(self, loss):
        # What was dropped before its upload is in neither tier.
        return super().is_concerned(loss) or loss["reader_kind"] == "upload"

    def poll(self, topic):
        for place in places([topic]):
            for record in self._cursors[place].read(self._brokers or self.plant.live()):
                reading = self.take(record.value)
                if reading and reading[1:4] != (*place, record.offset):
                    raise Violation(f"falsified: {reading} is now at {record.offset} of {place}")


class Centre(Destination):
    subject = rf"\b{MIRROR}\b"

    def __init__(self, plant, books):
        super().__init__(plant, books, "mirror", MIRROR, TOPICS)
        self.cursors = {place: Cursor(*place) for place in places()}
        # Ranges of numbers that a cluster without a majority of right clocks may have stamped.
        self.untimed = []

    def poll(self, topic):
        for place in places([topic]):
            for record in self.cursors[place].read([self.plant.centre]):
                origin = source_position(dict(record.headers)["_o"])
                reading = self.take(record.value)
                if reading and reading[1:4] != (topic, *origin):
                    raise Violation(f"falsified: {reading} has the origin {origin} in {topic}")
                if reading and not any(reading.number in numbers for numbers in self.untimed):
                    check_time(reading, record.timestamp)


class TransformOutput(Destination):
    def __init__(self, plant, books, topic):
        super().__init__(plant, books, "transform", COPIES[topic], [topic])
        # Of a transform whose table is gone, the broker has only an id.
        self.subject = f"{self.name}|transform id-"
        self.cursors = [Cursor(self.name, partition) for _, partition in places([topic])]

    def is_concerned(self, loss):
        is_by_id = loss["reader_kind"] == self.kind and loss["reader"].startswith("id-")
        return super().is_concerned(loss) or (is_by_id and loss["topic"] in self.topics)

    def poll(self, _topic):
        for cursor in self.cursors:
            for record in cursor.read(self.plant.live()):
                self.take(record.value, copied_value)


class Cloud(Destination):
    subject = rf"\b{BRIDGE}\b"

    def __init__(self, plant, books):
        super().__init__(plant, books, "bridge", BRIDGE, TOPICS, is_exactly_once=False)

    def poll(self, _topic):
        while self.plant.cloud.arrivals:
            self.take(self.plant.cloud.arrivals.pop(0).payload)


class Session(Destination):
    """A persistent session with QoS 1. It subscribes once."""

    def __init__(self, plant, books):
        super().__init__(plant, books, "mqtt_session", "panel", TOPICS, is_exactly_once=False)
        self._client = None

    def _connect(self):
        client = Client(self.plant.live()[0].mqtt_port, self.name, clean=False, keep_alive=0)
        assert client.code == 0, f"CONNACK {client.code}"
        return client

    def subscribe(self):
        self.disconnect()
        self._client = self._connect()
        assert self._client.subscribe(1, ("plant/#", 1)) == [1]

    def disconnect(self):
        if self._client:
            self._client.close()
        self._client = None

    def poll(self, _topic):
        if not self._client:
            self._client = self._connect()
            if not self._client.session_present:
                raise Violation(f"unaccounted: {self} is gone")
        try:
            with contextlib.suppress(TimeoutError):
                while True:
                    self.take(self._client.message(0.01)[1])
        except RETRIABLE:
            self.disconnect()
            raise


@functools.lru_cache(maxsize=4096)
def records_in(stored):
    """The numbers by offset in an object (docs/formats/tier.md); none if it is damaged."""
    if not stored.endswith(b"SLTO"):
        return {}
    blocks = stored[: -struct.unpack(">I", stored[-12:-8])[0]]
    unpacked = zstandard.ZstdDecompressor().stream_reader(blocks, read_across_frames=True).read()
    return {one.offset: number_of(one.value) for _, part in batches(unpacked) for one in part}


class Objects(Destination):
    """What the bucket holds now. `Consumer` checks that it can be found, and its order."""

    subject = "bucket|tier|upload"

    def __init__(self, plant, books):
        super().__init__(plant, books, "upload", "", [HISTORY])
        self.unreadable = set()

    def contents(self):
        """By key, for the site's readable objects that have records."""
        prefix = f"{self.plant.settings['tier.site']}/logs/"
        return {
            key: records
            for key, stored in self.plant.bucket.objects.copy().items()
            if key.startswith(prefix) and key not in self.unreadable
            if (records := records_in(stored))
        }

    def poll(self, _topic):
        self.present = {one for records in self.contents().values() for one in records.values()}
