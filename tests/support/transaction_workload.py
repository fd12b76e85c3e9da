"""Transactional clients that use one topic while faults are injected, and record a `History`.

Each writer is a consume-transform-produce loop with its own id and group: it reads the group's
offset, writes to some partitions, moves the offset on, and commits, aborts, or starts again as if
it had crashed. Version 1 is librdkafka, version 2 `Transactor`. A consumer reads all the while.
"""

import collections
import contextlib
import itertools
import random
import threading
import time
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Self

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from .history import (
    ABORTED,
    ACKNOWLEDGED,
    COMMITTED,
    UNKNOWN,
    GroupOffset,
    History,
    Read,
    Send,
    Transaction,
    assert_correct,
)
from .history_workload import CLIENT_SETTINGS, PAUSE_SECONDS
from .kafka import PLAINTEXT, Access, Record
from .transactions import Client, Transactor, consume
from .waiting import PATIENCE_SECONDS, wait_until

TIMEOUT_MS = 600_000


class RejectedError(Exception):
    """The broker gave an error that a client does not retry."""


class WireWriter:
    """Transaction version 2."""

    def __init__(self, bootstrap: str, name: str, topic: str, access: Access = PLAINTEXT) -> None:
        self._transactor, self._topic = Transactor(bootstrap, name, access=access), topic

    def _require(self, code: int) -> None:
        if code != 0:
            raise RejectedError(f"{self._transactor.response}")

    def restart(self) -> None:
        self._transactor.disconnect()
        self._require(self._transactor.init(TIMEOUT_MS))

    def begin(self) -> None:
        """The first request begins a transaction."""

    def send(self, partition: int, value: bytes) -> int:
        record = Record(None, value, time.time_ns() // 10**6)
        self._require(self._transactor.send(self._topic, partition, [record]))
        return int(self._transactor.response.responses[0].partition_responses[0].base_offset)

    def send_offset(self, offset: int) -> None:
        self._require(self._transactor.send_offset(self._transactor.name, self._topic, offset))

    def end(self, *, commit: bool) -> None:
        self._require(self._transactor.end(commit=commit))

    def close(self) -> None:
        self._transactor.disconnect()


class LibrdkafkaWriter:
    """Transaction version 1."""

    def __init__(self, bootstrap: str, name: str, topic: str, access: Access = PLAINTEXT) -> None:
        self._topic = topic
        common = CLIENT_SETTINGS | access.settings() | {"bootstrap.servers": bootstrap}
        own = {"transactional.id": name, "transaction.timeout.ms": TIMEOUT_MS, "linger.ms": 0}
        # After a rebootstrap, librdkafka 2.16 may never send TxnOffsetCommit.
        own["metadata.recovery.strategy"] = "none"
        # Once the group's coordinator has left the metadata, it sends that request only when some
        # connection opens or closes (librdkafka #5511).
        own["connections.max.idle.ms"] = 4_000
        self._settings = common | own
        with contextlib.closing(Consumer(common | {"group.id": name})) as consumer:
            self._group = consumer.consumer_group_metadata()
        self._producer: Any = None

    def _retry(self, call: Callable[..., None], *arguments: Any) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            try:
                return call(*arguments, PATIENCE_SECONDS)
            except KafkaException as error:
                if not error.args[0].retriable():
                    raise RejectedError(error) from None
                if time.monotonic() > deadline:
                    raise

    def restart(self) -> None:
        self._producer = Producer(self._settings)
        self._retry(self._producer.init_transactions)

    def begin(self) -> None:
        self._producer.begin_transaction()

    def send(self, partition: int, value: bytes) -> int:
        reports: list[Any] = []
        self._producer.produce(
            self._topic, value, partition=partition, on_delivery=lambda *both: reports.append(both)
        )
        if self._producer.flush(PATIENCE_SECONDS):
            raise TimeoutError(f"no outcome for a record of partition {partition}")
        ((error, message),) = reports
        if error is not None:
            raise RejectedError(error)
        return -1 if message.offset() is None else int(message.offset())

    def send_offset(self, offset: int) -> None:
        offsets = [TopicPartition(self._topic, 0, offset)]
        self._retry(self._producer.send_offsets_to_transaction, offsets, self._group)

    def end(self, *, commit: bool) -> None:
        producer = self._producer
        self._retry(producer.commit_transaction if commit else producer.abort_transaction)

    def close(self) -> None:
        self._producer = None


Writer = WireWriter | LibrdkafkaWriter


def read_of(consumer: str, message: Any) -> Read:
    """A message whose value is a number, as an event of the present moment."""
    place, value = (message.partition(), message.offset()), message.value()
    epoch = message.leader_epoch()
    return Read(consumer, *place, int(value), zlib.crc32(value), epoch, time.monotonic())


def read_final(
    history: History, bootstrap: str, topic: str, partitions: int, access: Access = PLAINTEXT
) -> None:
    """Waits until all transactions have ended, and reads the topic and the offsets."""
    with Client(bootstrap, access) as client:
        for partition in range(partitions):
            client.wait_until_stable(topic, partition)
            messages = consume(bootstrap, topic, partition, access=access)
            history.final += [read_of("final", one) for one in messages]
        for group in {one.group for one in history.transactions}:
            offset = max(0, client.stable_offset(group, topic))
            history.final_offsets.append(GroupOffset(group, offset))


class TransactionWorkload:
    """Runs inside `with`, with one writer for each of `versions`. `judge` ends it.

    After half of its transactions, a writer pauses for `pause_seconds`. Values are padded with
    spaces to `value_bytes`.
    """

    def __init__(
        self,
        bootstrap: str,
        topic: str,
        partitions: int,
        versions: Sequence[int],
        seed: float,
        access: Access = PLAINTEXT,
        pause_seconds: float = PAUSE_SECONDS,
        value_bytes: int = 0,
    ) -> None:
        self.history = History()
        # Errors that were not retriable. No fault of a broker justifies one.
        self.rejections: list[str] = []
        self._bootstrap, self._topic, self._partitions = bootstrap, topic, partitions
        self._versions, self._seed = versions, seed
        self._access, self._pause_seconds, self._value_bytes = access, pause_seconds, value_bytes
        self._numbers = itertools.count()
        self._commits = [0 for _ in versions]
        self._stop_writing, self._stop_reading = threading.Event(), threading.Event()
        self._failures: list[BaseException] = []

    def __enter__(self) -> Self:
        self._writers = [self._spawn(self._write, index) for index in range(len(self._versions))]
        self._reader = self._spawn(self._read)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_writing.set()
        self._stop_reading.set()
        self._reader.join()

    def wait_for_progress(self, commits: int = 2) -> None:
        """Waits for new commits of every writer."""
        goals = [count + commits for count in self._commits]

        def has_progressed() -> bool:
            if self._failures:
                raise self._failures[0]
            return all(map(int.__ge__, self._commits, goals, strict=True))

        wait_until(has_progressed, f"{goals} commits after {self._commits}")

    def judge(self, directory: Path) -> dict[str, int]:
        """Requires progress, a correct history and a consumer that keeps up. Returns counts."""
        self.wait_for_progress()
        self._stop_writing.set()
        for thread in self._writers:
            thread.join()
        if self._failures:
            raise self._failures[0]
        read_final(self.history, self._bootstrap, self._topic, self._partitions, self._access)
        assert_correct(self.history, directory)
        wait_until(lambda: len(self.history.reads) >= len(self.history.final), "the consumer")
        assert_correct(self.history, directory)
        return dict(collections.Counter(one.outcome for one in self.history.transactions))

    def _spawn(self, task: Callable[..., None], *arguments: object) -> threading.Thread:
        def run() -> None:
            try:
                task(*arguments)
            except BaseException as error:
                self._failures.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def _write(self, index: int) -> None:
        name, chance = f"{self._topic}-writer-{index}", random.Random(self._seed + index)
        kind = WireWriter if self._versions[index] == 2 else LibrdkafkaWriter
        writer: Writer = kind(self._bootstrap, name, self._topic, self._access)
        with contextlib.closing(writer), Client(self._bootstrap, self._access) as client:
            writer.restart()
            # The second and third transactions make sure that every ending occurs.
            endings = itertools.chain(
                ["commit", "abort", "crash"],
                iter(lambda: chance.choices(["commit", "abort", "crash"], [14, 5, 1])[0], None),
            )
            while not self._stop_writing.wait(chance.choice([0, self._pause_seconds])):
                first = max(0, client.stable_offset(name, self._topic))
                number = next(self._numbers)
                transaction = Transaction(number, name, first, number + 1, ABORTED)
                transaction = self._transact(writer, transaction, next(endings), chance)
                self.history.transactions.append(transaction)
                self._commits[index] += transaction.outcome == COMMITTED

    def _transact(
        self, writer: Writer, transaction: Transaction, ending: str, chance: random.Random
    ) -> Transaction:
        """A commit that is rejected counts as aborted: an unknown outcome must be retriable."""
        try:
            writer.begin()
            for partition in chance.choices(range(self._partitions), k=chance.randint(1, 4)):
                self._send(writer, transaction, partition)
            writer.send_offset(transaction.next_input)
            if ending == "crash":
                writer.restart()
            elif ending == "abort":
                writer.end(commit=False)
            else:
                transaction = transaction._replace(commit_started=time.monotonic())
                writer.end(commit=True)
                transaction = transaction._replace(outcome=COMMITTED)
        except RejectedError as error:
            self.rejections.append(f"{transaction}: {error}")
            writer.restart()
        return transaction

    def _send(self, writer: Writer, transaction: Transaction, partition: int) -> None:
        value = next(self._numbers)
        payload, started = (b"%d" % value).ljust(self._value_bytes), time.monotonic()
        send = Send(transaction.group, partition, value, zlib.crc32(payload), started, 0, UNKNOWN)
        try:
            send = send._replace(offset=writer.send(partition, payload), outcome=ACKNOWLEDGED)
        finally:
            ended = time.monotonic()
            self.history.sends.append(send._replace(ended=ended, transaction=transaction.number))

    def _read(self) -> None:
        settings = {
            "bootstrap.servers": self._bootstrap,
            "group.id": f"{self._topic}-unused",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
            "isolation.level": "read_committed",
            "fetch.wait.max.ms": 200,
            "fetch.error.backoff.ms": 50,
        }
        settings |= self._access.settings()
        with contextlib.closing(Consumer(CLIENT_SETTINGS | settings)) as consumer:
            indexes = range(self._partitions)
            consumer.assign([TopicPartition(self._topic, index, 0) for index in indexes])
            while not self._stop_reading.is_set():
                message = consumer.poll(PAUSE_SECONDS)
                if message is not None and message.error() is None:
                    self.history.reads.append(read_of("consumer", message))
