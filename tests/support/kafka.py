"""Single Kafka requests without retries, encoded and decoded by kafka-python."""

import re
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from kafka.record.default_records import DefaultRecordBatchBuilder
from kafka.record.memory_records import MemoryRecords

from wire import Wire

from .local_socket import connect
from .waiting import PATIENCE_SECONDS

EARLIEST, LATEST = -2, -1
NO_PRODUCER = (-1, -1, -1)
TIMEOUT_MS = PATIENCE_SECONDS * 1000
FETCH_BYTES = 1 << 20
# ApiVersions 3 with the client software `sluice`, which alone learns of the socket.
_API_VERSIONS = b"\0\x12\0\3\0\0\0\0\xff\xff\0\7sluice\x021\0"
_ANNOUNCED = re.compile(rb"(/(?:dev/shm|run|tmp|var)/[ -~]*\.sock); id=")

Headers = Sequence[tuple[str, bytes | None]]


class Record(NamedTuple):
    """A record; `offset` is set on those that were read."""

    key: bytes | None
    value: bytes | None
    timestamp: int
    headers: Headers = ()
    offset: int = -1


def batch(
    records: Iterable[Record], codec: int = 0, producer: tuple[int, int, int] = NO_PRODUCER
) -> bytes:
    """A record batch. `producer` is the producer id, the epoch and the first sequence number."""
    builder = DefaultRecordBatchBuilder(2, codec, False, *producer, 1 << 30)
    for delta, record in enumerate(records):
        builder.append(delta, record.timestamp, record.key, record.value, list(record.headers))
    return bytes(builder.build())


class Connection(Wire):
    """One connection. `ask(api, version, **fields)` sends any other request."""

    def __init__(self, bootstrap: str, seconds: float = PATIENCE_SECONDS) -> None:
        super().__init__(bootstrap, seconds)

    def try_produce(self, topic: str, partition: int, records: bytes) -> Any:
        """Sends a batch with acks=all and returns the response for its partition."""
        data = {"name": topic, "partition_data": [{"index": partition, "records": records}]}
        response = self.ask(
            "Produce", 9, transactional_id=None, acks=-1, timeout_ms=TIMEOUT_MS, topic_data=[data]
        )
        return response.responses[0].partition_responses[0]

    def produce(self, topic: str, partition: int, records: bytes) -> int:
        """Sends a batch that must be accepted and returns its base offset."""
        return checked(self.try_produce(topic, partition, records)).base_offset

    def offset(self, topic: str, partition: int, timestamp: int) -> int:
        """The offset for EARLIEST, LATEST or a timestamp."""
        return checked(self.try_offset(topic, partition, timestamp)).offset

    def try_offset(self, topic: str, partition: int, timestamp: int) -> Any:
        """As `offset`, but returns the response for the partition."""
        wanted = {"partition_index": partition, "timestamp": timestamp}
        topics = [{"name": topic, "partitions": [wanted]}]
        response = self.ask("ListOffsets", 2, replica_id=-1, isolation_level=0, topics=topics)
        return response.topics[0].partitions[0]

    def read(self, topic: str, partition: int = 0) -> list[Record]:
        """All records of a partition, with the checksum of each batch verified."""
        position, end = (self.offset(topic, partition, which) for which in (EARLIEST, LATEST))
        records: list[Record] = []
        while position < end:
            batches = MemoryRecords(self.fetch(topic, partition, position))
            if not batches.has_next():
                raise AssertionError(f"{topic}-{partition}: no batch at offset {position} of {end}")
            while (found := batches.next_batch()) is not None:
                if not found.validate_crc():
                    raise AssertionError(f"{topic}-{partition}: corrupt batch at {position}")
                records += [
                    Record(one.key, one.value, one.timestamp, tuple(one.headers), one.offset)
                    for one in found
                    if one.offset >= position
                ]
                position = found.base_offset + found.last_offset_delta + 1
        return records

    def fetch(self, topic: str, partition: int, offset: int) -> bytes:
        """The batches from an offset on, as they are stored, but for those without records."""
        # At a last batch without records, a fetch would wait for its whole time.
        at_once = self._fetch(topic, partition, offset, 0)
        return at_once or self._fetch(topic, partition, offset, TIMEOUT_MS // 2)

    def _fetch(self, topic: str, partition: int, offset: int, wait_ms: int) -> bytes:
        wanted = {
            "partition": partition,
            "fetch_offset": offset,
            "partition_max_bytes": FETCH_BYTES,
        }
        response = self.ask(
            "Fetch",
            11,
            replica_id=-1,
            max_wait_ms=wait_ms,
            min_bytes=1,
            max_bytes=FETCH_BYTES,
            topics=[{"topic": topic, "partitions": [wanted]}],
            forgotten_topics_data=[],
        )
        return bytes(checked(response.responses[0].partitions[0]).records or b"")


class Access:
    """How clients reach a broker. This one uses `kafka.listen`, without TLS or a login."""

    def address(self, broker: Any) -> str:
        """The address of the broker's listener."""
        return str(broker.bootstrap)

    def settings(self) -> dict[str, object]:
        """What librdkafka needs beside the address."""
        return {}

    def connect(self, address: str, seconds: float) -> Connection:
        """A connection that is ready for requests."""
        return Connection(address, seconds)


PLAINTEXT = Access()


def checked(response: Any) -> Any:
    """Returns a response, or a part of one, after checking that its error code is 0."""
    if response.error_code != 0:
        raise AssertionError(f"error code {response.error_code}: {response}")
    return response


class OwnerConnection(Connection):
    """A Kafka connection that moves to the local socket if the broker wants proof."""

    def __init__(self, bootstrap: str, seconds: float = PATIENCE_SECONDS) -> None:
        super().__init__(bootstrap, seconds)
        self.send_frame(_API_VERSIONS)
        if announced := _ANNOUNCED.search(self.receive_frame() or b""):
            self.socket.close()
            self.socket = connect(announced[1].decode())
            self.socket.sendall(b"KAFKA -1\n")
            if self.socket.recv(1) != b"+":
                raise ConnectionError(f"the local socket of {bootstrap} has refused")
