"""Clients that use one topic while faults are injected, and record a `History` of what they see.

Two idempotent librdkafka producers and a consumer behave as applications do. Beside them, one
prober for each node sends single requests to that node only, so that deposed leaders are asked
too, and a committer commits and fetches offsets.
"""

import collections
import contextlib
import functools
import itertools
import struct
import threading
import time
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Self

from confluent_kafka import Consumer, Producer, TopicPartition

from .cluster import Cluster, Node
from .history import (
    ACKNOWLEDGED,
    REFUSED,
    UNKNOWN,
    Commit,
    CommittedOffset,
    EndOffset,
    History,
    Read,
    Send,
    assert_correct,
)
from .kafka import LATEST, PLAINTEXT, Access, Connection, Record, batch
from .waiting import PATIENCE_SECONDS, wait_until

REQUEST_SECONDS = 3
PAUSE_SECONDS = 0.05
# Produce errors that promise that nothing was written: UNKNOWN_TOPIC_OR_PARTITION and
# NOT_ENOUGH_REPLICAS. Kafka also returns NOT_LEADER_OR_FOLLOWER after it has appended a batch.
NOT_WRITTEN = {3, 19}
CLIENT_SETTINGS = {
    "socket.timeout.ms": 3_000,
    "socket.connection.setup.timeout.ms": 2_000,
    "reconnect.backoff.ms": 20,
    "reconnect.backoff.max.ms": 200,
    "retry.backoff.ms": 20,
    "retry.backoff.max.ms": 200,
    "topic.metadata.refresh.interval.ms": 1_000,
    "log_level": 0,
}
# `Wire` asserts when the broker closes the connection.
CONNECTION_ERRORS = (OSError, AssertionError)


def _checksum(key: bytes, value: bytes, timestamp: int, headers: Any) -> int:
    return zlib.crc32(repr((key, timestamp, list(headers))).encode(), zlib.crc32(value))


class HistoryWorkload:
    """Runs inside `with`, on a topic that exists. `judge` ends it, after the cluster is healed.

    Each producer sends about `rate` records a second, whose sizes cycle through `sizes`. The
    probers and the committer pause for `pause_seconds` between their requests.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        rate: int = 200,
        sizes: Sequence[int] = (40, 900, 9_000),
        access: Access = PLAINTEXT,
        pause_seconds: float = PAUSE_SECONDS,
    ) -> None:
        self.history = History()
        # What the librdkafka clients reported to their application as failed.
        self.client_errors: list[str] = []
        self._cluster, self._topic, self._rate, self._sizes = cluster, topic, rate, sizes
        self._access, self._pause_seconds = access, pause_seconds
        self._group = f"{topic}-committer"
        self._partitions = range(len(cluster.partitions(topic)))
        self._values = itertools.count()
        self._commit_offsets = itertools.count()
        self._delivered = [0 for _ in self._partitions]
        self._positions = [0 for _ in self._partitions]
        self._stop_writing, self._stop_reading = threading.Event(), threading.Event()
        self._abandoned = False
        self._failures: list[BaseException] = []
        self._writers: list[threading.Thread] = []

    def __enter__(self) -> Self:
        tasks = [functools.partial(self._produce, f"producer-{number}") for number in (1, 2)]
        tasks += [functools.partial(self._probe, node) for node in self._cluster.nodes]
        self._writers = [self._spawn(task) for task in (*tasks, self._commit)]
        self._reader = self._spawn(self._consume)
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_writing(abandon=True)
        self._stop_reading.set()
        self._reader.join()

    def stop_writing(self, *, abandon: bool = False) -> None:
        """Waits for the records in flight, or with `abandon` leaves their outcome unknown."""
        self._abandoned = abandon
        self._stop_writing.set()
        for thread in self._writers:
            thread.join()

    def wait_for_progress(self, records: int = 10) -> None:
        """Waits for new acknowledgements on every partition and for a new committed offset."""
        since = time.monotonic()
        goals = [count + records for count in self._delivered]

        def has_progressed() -> bool:
            if self._failures:
                raise self._failures[0]
            recent = (one for one in self.history.commits[-20:] if one.started > since)
            has_committed = any(one.outcome == ACKNOWLEDGED for one in recent)
            return has_committed and all(map(int.__ge__, self._delivered, goals, strict=True))

        try:
            wait_until(has_progressed, "the workload to progress")
        except TimeoutError as error:
            state = f"{self._delivered} of {goals}, {self.history.commits[-1:]}"
            raise TimeoutError(f"{error}: {state}, {self.client_errors[:3]}") from None

    def judge(self, directory: Path) -> dict[str, int]:
        """Requires progress, a correct history and a consumer that keeps up. Returns counts."""
        self.wait_for_progress()
        self.stop_writing()
        ends = self._end_offsets()
        try:
            wait_until(
                lambda: all(map(int.__ge__, self._positions, ends, strict=True)),
                f"the running consumer to reach {ends}; errors: {self.client_errors[:3]}",
            )
        finally:
            # Lost records also stall the consumer; the anomaly is the better report.
            self.check_history(directory)
        outcomes = collections.Counter(send.outcome for send in self.history.sends)
        return {**outcomes, **{kind: len(events) for kind, events in vars(self.history).items()}}

    def check_history(self, directory: Path) -> None:
        """Reads the topic. On an anomaly, saves the history in `directory` and fails."""
        self._stop_reading.set()
        self._reader.join()
        self._read_final()
        if self._failures:
            raise self._failures[0]
        assert_correct(self.history, directory)

    def _spawn(self, task: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                task()
            except BaseException as error:
                self._failures.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def _client_settings(self) -> dict[str, object]:
        servers = ",".join(map(self._access.address, self._cluster.nodes))
        return CLIENT_SETTINGS | self._access.settings() | {"bootstrap.servers": servers}

    def _connect(self, address: str) -> Connection:
        return self._access.connect(address, REQUEST_SECONDS)

    def _new_record(self, producer: str, partition: int) -> tuple[Record, Send]:
        value = next(self._values)
        size = self._sizes[value % len(self._sizes)]
        payload = (struct.pack(">q", value) * (size // 8 + 1))[:size]
        headers = [("producer", producer.encode())]
        record = Record(b"%d" % value, payload, time.time_ns() // 10**6, headers)
        checksum = _checksum(b"%d" % value, payload, record.timestamp, headers)
        return record, Send(producer, partition, value, checksum, time.monotonic(), 0, UNKNOWN)

    def _produce(self, name: str) -> None:
        settings = {
            "enable.idempotence": True,
            "linger.ms": 2,
            "request.timeout.ms": 2_000,
            "message.timeout.ms": 600_000,
        }
        producer = Producer(self._client_settings() | settings)
        for partition in itertools.cycle(self._partitions):
            if self._stop_writing.wait(1 / self._rate):
                break
            producer.poll(0)
            # Bounds the backlog of an outage.
            if len(producer) < 5 * self._rate:
                record, send = self._new_record(name, partition)
                producer.produce(
                    self._topic,
                    record.value,
                    record.key,
                    partition,
                    on_delivery=functools.partial(self._delivered_or_failed, send),
                    timestamp=record.timestamp,
                    headers=list(record.headers),
                )
        if self._abandoned:
            producer.purge()
            producer.flush(REQUEST_SECONDS)
        elif left := producer.flush(PATIENCE_SECONDS):
            raise AssertionError(f"{name}: {left} records have no outcome")

    def _delivered_or_failed(self, send: Send, error: Any, message: Any) -> None:
        send = send._replace(ended=time.monotonic())
        if error is None:
            offset = -1 if message.offset() is None else message.offset()
            send = send._replace(outcome=ACKNOWLEDGED, offset=offset)
            self._delivered[send.partition] += 1
        else:
            self.client_errors.append(f"{send.producer}: {error}")
        self.history.sends.append(send)

    def _probe(self, node: Node) -> None:
        while not self._stop_writing.wait(self._pause_seconds):
            with (
                contextlib.suppress(*CONNECTION_ERRORS),
                self._connect(self._access.address(node)) as connection,
            ):
                for partition in itertools.cycle(self._partitions):
                    if self._stop_writing.wait(self._pause_seconds):
                        return
                    self._probe_end_offset(connection, partition)
                    self._send_once(connection, f"prober-{node.index + 1}", partition)

    def _probe_end_offset(self, connection: Connection, partition: int) -> None:
        topics = [{"name": self._topic}]
        metadata = connection.ask("Metadata", 9, topics=topics, allow_auto_topic_creation=False)
        epochs = {one.partition_index: one.leader_epoch for one in metadata.topics[0].partitions}
        if (epoch := epochs.get(partition, -1)) < 0:
            return
        wanted = {"partition_index": partition, "current_leader_epoch": epoch, "timestamp": LATEST}
        topics = [{"name": self._topic, "partitions": [wanted]}]
        started = time.monotonic()
        response = connection.ask("ListOffsets", 5, replica_id=-1, isolation_level=0, topics=topics)
        if (result := response.topics[0].partitions[0]).error_code == 0:
            end = EndOffset(partition, epoch, result.offset, started, time.monotonic())
            self.history.end_offsets.append(end)

    def _send_once(self, connection: Connection, name: str, partition: int) -> None:
        record, send = self._new_record(name, partition)
        try:
            result = connection.try_produce(self._topic, partition, batch([record]))
            if result.error_code == 0:
                send = send._replace(outcome=ACKNOWLEDGED, offset=result.base_offset)
            elif result.error_code in NOT_WRITTEN:
                send = send._replace(outcome=REFUSED)
        finally:
            self.history.sends.append(send._replace(ended=time.monotonic()))

    def _commit(self) -> None:
        for node in itertools.cycle(self._cluster.nodes):
            if self._stop_writing.wait(self._pause_seconds):
                return
            with contextlib.suppress(*CONNECTION_ERRORS):
                with self._connect(self._access.address(node)) as connection:
                    found = connection.ask("FindCoordinator", 2, key=self._group, key_type=0)
                if found.error_code != 0:
                    continue
                with self._connect(f"{found.host}:{found.port}") as connection:
                    while self._fetch_and_commit(connection):
                        if self._stop_writing.wait(self._pause_seconds):
                            return

    def _fetch_and_commit(self, connection: Connection) -> bool:
        started = time.monotonic()
        topics: list[dict[str, Any]] = [{"name": self._topic, "partition_indexes": [0]}]
        response = connection.ask("OffsetFetch", 5, group_id=self._group, topics=topics)
        if response.error_code != 0 or response.topics[0].partitions[0].error_code != 0:
            return False
        fetched = CommittedOffset(response.topics[0].partitions[0].committed_offset, started)
        commit = Commit(next(self._commit_offsets), time.monotonic(), 0, UNKNOWN)
        wanted = {"partition_index": 0, "committed_offset": commit.offset, "committed_metadata": ""}
        topics = [{"name": self._topic, "partitions": [wanted]}]
        try:
            fields = {"group_id": self._group, "member_id": "", "topics": topics}
            if connection.ask("OffsetCommit", 7, **fields).topics[0].partitions[0].error_code == 0:
                commit = commit._replace(outcome=ACKNOWLEDGED)
                # The commit proves that the coordinator had not been deposed.
                self.history.committed_offsets.append(fetched)
        finally:
            self.history.commits.append(commit._replace(ended=time.monotonic()))
        return commit.outcome == ACKNOWLEDGED

    def _consumer(self) -> Consumer:
        settings = {
            "group.id": f"{self._topic}-unused",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
            "check.crcs": True,
            "fetch.wait.max.ms": 200,
            "fetch.error.backoff.ms": 50,
        }
        consumer = Consumer(self._client_settings() | settings)
        consumer.assign([TopicPartition(self._topic, index, 0) for index in self._partitions])
        return consumer

    def _poll(self, consumer: Consumer, name: str) -> list[Read]:
        reads = []
        for one in consumer.consume(1000, self._pause_seconds):
            if one.error():
                self.client_errors.append(f"{name}: {one.error()}")
                continue
            checksum = _checksum(one.key(), one.value(), one.timestamp()[1], one.headers())
            place = (one.partition(), one.offset())
            reads.append(Read(name, *place, int(one.key()), checksum, one.leader_epoch()))
        return reads

    def _consume(self) -> None:
        with contextlib.closing(self._consumer()) as consumer:
            while not self._stop_reading.is_set():
                for read in self._poll(consumer, "consumer"):
                    self.history.reads.append(read)
                    self._positions[read.partition] = read.offset + 1

    def _end_offsets(self) -> list[int]:
        return [self._cluster.end_offset(self._topic, index) for index in self._partitions]

    def _read_final(self) -> None:
        ends = self._end_offsets()
        positions = [0 for _ in self._partitions]

        def has_read_all() -> bool:
            while reads := self._poll(consumer, "final"):
                self.history.final += reads
                for read in reads:
                    positions[read.partition] = read.offset + 1
            return all(map(int.__ge__, positions, ends, strict=True))

        with contextlib.closing(self._consumer()) as consumer:
            wait_until(has_read_all, f"a new consumer to reach {ends}")
