"""A transactional producer made of single requests, and a reader of committed records.

Both work with any broker. Each method of `Transactor` returns the error code of its request.
"""

import contextlib
import time
from collections.abc import Callable, Iterable
from typing import Any, Self

from confluent_kafka import Consumer, KafkaError, TopicPartition

from support.mirror_tables import completed
from wire import ATTRIBUTES, TRANSACTIONAL, changed

from .kafka import LATEST, PLAINTEXT, Access, Connection, Record, batch, checked
from .waiting import PATIENCE_SECONDS, POLL_SECONDS, wait_until

GROUP, TRANSACTION = 0, 1
READ_UNCOMMITTED, READ_COMMITTED = 0, 1
# Codes after which clients send the same request again: leaders and coordinators that move or load,
# REQUEST_TIMED_OUT, NETWORK_EXCEPTION, too few replicas, CONCURRENT_TRANSACTIONS, storage errors.
RETRIABLE = {5, 6, 7, 13, 14, 15, 16, 19, 20, 51, 56}
# `Wire` asserts when the broker closes the connection.
CONNECTION_ERRORS = (OSError, AssertionError)
REQUEST_SECONDS = 10


class Client:
    """Sends requests to leaders and coordinators, again and again while the error is retriable."""

    def __init__(self, bootstrap: str, access: Access = PLAINTEXT) -> None:
        self._addresses, self._connect = bootstrap.split(","), access.connect
        self._connections: dict[object, Connection] = {}
        # The response that the last error code came from.
        self.response: Any = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.disconnect()

    def disconnect(self) -> None:
        """Closes all connections; the next request opens a new one."""
        while self._connections:
            self._connections.popitem()[1].socket.close()

    def connection(self, target: tuple[str, int] | tuple[int, str]) -> Connection:
        """The connection to the leader of (topic, partition) or the coordinator of (kind, key)."""
        if target not in self._connections:
            with self._connect(self._addresses[0], REQUEST_SECONDS) as any_node:
                found = _locate(any_node, target)
            self._connections[target] = self._connect(f"{found.host}:{found.port}", REQUEST_SECONDS)
        return self._connections[target]

    def take_connection(self, target: Any) -> Connection:
        """Hands a connection to the caller. The next request opens a new one."""
        self.connection(target)
        return self._connections.pop(target)

    def call(
        self, target: Any, api: str, version: int, code_of: Callable[[Any], int], **fields: Any
    ) -> int:
        """Returns the first error code that is not retriable."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            try:
                self.response = self.connection(target).ask(api, version, **fields)
                if (code := code_of(self.response)) not in RETRIABLE:
                    return code
                failure: object = code
            except CONNECTION_ERRORS as error:
                failure = error
            if time.monotonic() > deadline:
                raise TimeoutError(f"{api} to {target} keeps failing: {failure!r}")
            if broken := self._connections.pop(target, None):
                broken.socket.close()
            # Only now, because each look-up on a paused node takes a whole timeout.
            self._addresses.append(self._addresses.pop(0))
            time.sleep(POLL_SECONDS)

    def end_offset(self, topic: str, partition: int = 0, isolation: int = READ_COMMITTED) -> int:
        """The last stable offset, or the high watermark."""
        wanted = {"partition_index": partition, "timestamp": LATEST}
        topics = [{"name": topic, "partitions": [wanted]}]
        fields = {"replica_id": -1, "isolation_level": isolation, "topics": topics}
        self.call((topic, partition), "ListOffsets", 2, _first_partition, **fields)
        return int(checked(self.response.topics[0].partitions[0]).offset)

    def has_open_transaction(self, topic: str, partition: int = 0) -> bool:
        """Whether the last stable offset is below the high watermark."""
        high_watermark = self.end_offset(topic, partition, READ_UNCOMMITTED)
        return self.end_offset(topic, partition) < high_watermark

    def wait_until_stable(self, topic: str, partition: int = 0) -> None:
        """Markers are written after the response to EndTxn."""
        what = f"the transactions of {topic}-{partition} to end"
        wait_until(lambda: not self.has_open_transaction(topic, partition), what)

    def fetch_offset(self, group: str, topic: str, *, stable: bool = True) -> tuple[int, int]:
        """The error code and the committed offset of partition 0."""
        topics = [{"name": topic, "partition_indexes": [0]}]
        fields = {"group_id": group, "topics": topics, "require_stable": stable}
        code = self.call(
            (GROUP, group),
            "OffsetFetch",
            7,
            lambda response: response.error_code or _first_partition(response),
            **fields,
        )
        return code, self.response.topics[0].partitions[0].committed_offset

    def stable_offset(self, group: str, topic: str) -> int:
        """The committed offset of partition 0, once no transaction has one pending."""
        wait_until(lambda: self.fetch_offset(group, topic)[0] == 0, f"a stable offset of {group}")
        return int(self.response.topics[0].partitions[0].committed_offset)


def _locate(connection: Connection, target: Any) -> Any:
    if isinstance(target[0], int):
        return checked(connection.ask("FindCoordinator", 2, key_type=target[0], key=target[1]))
    fields = {"topics": [{"name": target[0]}], "allow_auto_topic_creation": False}
    metadata = connection.ask("Metadata", 9, **fields)
    leaders = {one.partition_index: one.leader_id for one in metadata.topics[0].partitions}
    for broker in metadata.brokers:
        if broker.node_id == leaders.get(target[1]):
            return broker
    raise AssertionError(f"{target} has no leader")


def _top_level(response: Any) -> int:
    return int(response.error_code)


def _first_partition(response: Any) -> int:
    return int(response.topics[0].partitions[0].error_code)


class Transactor(Client):
    """One transactional id, with transaction version 1 or 2 (KIP-890)."""

    def __init__(
        self, bootstrap: str, name: str, version: int = 2, access: Access = PLAINTEXT
    ) -> None:
        super().__init__(bootstrap, access)
        self.name, self.version = name, version
        self.producer_id, self.epoch = -1, -1
        self.sequences: dict[tuple[str, int], int] = {}
        self.coordinator = (TRANSACTION, name)

    def identity(self) -> dict[str, Any]:
        """The fields that name this producer in a request."""
        ids = {"producer_id": self.producer_id, "producer_epoch": self.epoch}
        return {"transactional_id": self.name, **ids}

    def init(self, timeout_ms: int = 600_000, *, resume: bool = False) -> int:
        """InitProducerId; with `resume`, it names the present id and epoch (KIP-360)."""
        fields = self.identity() if resume else {"transactional_id": self.name}
        fields["transaction_timeout_ms"] = timeout_ms
        return self._adopt(self.call(self.coordinator, "InitProducerId", 4, _top_level, **fields))

    def _adopt(self, code: int) -> int:
        if code == 0:
            self.producer_id, self.epoch = self.response.producer_id, self.response.producer_epoch
            self.sequences = {}
        return code

    def add_partitions(self, topic: str, *partitions: int) -> int:
        """AddPartitionsToTxn. The code is that of the first partition in the response."""
        fields = self.identity() | {"topics": [{"name": topic, "partitions": list(partitions)}]}
        fields = {f"v3_and_below_{name}": value for name, value in fields.items()}

        def code_of(response: Any) -> int:
            results = response.results_by_topic_v3_and_below[0].results_by_partition
            return int(results[0].partition_error_code)

        return self.call(self.coordinator, "AddPartitionsToTxn", 3, code_of, **fields)

    def produce(self, topic: str, partition: int, records: list[Record]) -> int:
        """Produce alone, without the AddPartitionsToTxn that version 1 needs."""
        sequence = self.sequences.get((topic, partition), 0)
        plain = batch(records, producer=(self.producer_id, self.epoch, sequence))
        flagged = changed(plain, [(ATTRIBUTES, ">h", TRANSACTIONAL)])
        data = {"name": topic, "partition_data": [{"index": partition, "records": flagged}]}
        code = self.call(
            (topic, partition),
            "Produce",
            12 if self.version == 2 else 9,
            lambda response: response.responses[0].partition_responses[0].error_code,
            transactional_id=self.name,
            acks=-1,
            timeout_ms=REQUEST_SECONDS * 500,
            topic_data=[data],
        )
        if code == 0:
            self.sequences[topic, partition] = sequence + len(records)
        return code

    def send(self, topic: str, partition: int, records: list[Record]) -> int:
        """Adds the partition, if the version needs that, and produces."""
        code = self.add_partitions(topic, partition) if self.version == 1 else 0
        return code or self.produce(topic, partition, records)

    def add_group(self, group: str) -> int:
        """AddOffsetsToTxn."""
        fields = self.identity() | {"group_id": group}
        return self.call(self.coordinator, "AddOffsetsToTxn", 3, _top_level, **fields)

    def commit_offset(self, group: str, topic: str, offset: int, **member: Any) -> int:
        """TxnOffsetCommit alone, for partition 0."""
        wanted = {"partition_index": 0, "committed_offset": offset, "committed_metadata": ""}
        fields = {"group_id": group, "topics": [{"name": topic, "partitions": [wanted]}]}
        fields |= self.identity() | {"generation_id": -1, "member_id": ""} | member
        version = 5 if self.version == 2 else 3
        return self.call((GROUP, group), "TxnOffsetCommit", version, _first_partition, **fields)

    def send_offset(self, group: str, topic: str, offset: int, **member: Any) -> int:
        """Adds the group, if the version needs that, and commits an offset."""
        code = self.add_group(group) if self.version == 1 else 0
        return code or self.commit_offset(group, topic, offset, **member)

    @property
    def end_version(self) -> int:
        """The version of EndTxn."""
        return 5 if self.version == 2 else 3

    def end(self, *, commit: bool) -> int:
        """EndTxn. In version 2 the producer takes the epoch of the response."""
        fields = self.identity() | {"committed": commit}
        code = self.call(self.coordinator, "EndTxn", self.end_version, _top_level, **fields)
        return self._adopt(code) if self.version == 2 else code

    def write(
        self, topic: str, values: Iterable[str], partition: int = 0, key: bytes | None = None
    ) -> None:
        """Sends texts that must be accepted, and leaves the transaction open."""
        records = [Record(key, value.encode(), time.time_ns() // 10**6) for value in values]
        _require(self.producer_id >= 0 or self.init() == 0, self)
        _require(self.send(topic, partition, records) == 0, self)

    def commit(self) -> None:
        """A commit that must succeed."""
        _require(self.end(commit=True) == 0, self)

    def abort(self) -> None:
        """An abort that must succeed."""
        _require(self.end(commit=False) == 0, self)


def _require(has_succeeded: bool, client: Client) -> None:
    if not has_succeeded:
        raise AssertionError(f"unexpected response: {client.response}")


def consume(
    bootstrap: str,
    topic: str,
    partition: int = 0,
    *,
    committed: bool = True,
    access: Access = PLAINTEXT,
) -> list[Any]:
    """The messages that librdkafka reads from a partition, up to its present end."""
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": "unused",
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        "auto.offset.reset": "earliest",
        "isolation.level": "read_committed" if committed else "read_uncommitted",
        "fetch.wait.max.ms": 10,
        "check.crcs": True,
        "log_level": 0,
    }
    messages = []

    def has_read_all() -> bool:
        while (message := consumer.poll(POLL_SECONDS)) is not None:
            if message.error() is None:
                messages.append(message)
            elif message.error().code() == KafkaError._PARTITION_EOF:
                return True
        return False

    with contextlib.closing(Consumer(settings | access.settings())) as consumer:
        consumer.assign([TopicPartition(topic, partition, 0)])
        wait_until(has_read_all, f"the end of {topic}-{partition}")
    return messages


def values(bootstrap: str, topic: str, partition: int = 0, *, committed: bool = True) -> list[str]:
    """The values of `consume` as text."""
    messages = consume(bootstrap, topic, partition, committed=committed)
    return [message.value().decode() for message in messages]


def mirror_table(centre: Any, topic: str) -> str:
    """The configuration of a mirror `hq` that keeps the partitions of one topic."""
    return completed(
        f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\ntopics = ["{topic}"]\n'
        'partitions = "preserve"\nlinger.ms = 10\n'
    )


def check_abort_and_commit(bootstrap: str, topic: str) -> None:
    """Writes two transactions to an empty topic; only the committed one may be read."""
    with Transactor(bootstrap, "till") as till:
        till.write(topic, ["aborted"])
        till.abort()
        till.write(topic, ["committed"])
        till.commit()
        till.wait_until_stable(topic)
    assert values(bootstrap, topic) == ["committed"]
