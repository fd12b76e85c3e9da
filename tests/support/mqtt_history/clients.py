"""MQTT 3.1.1 clients and a Kafka producer that record what they send and receive."""

import asyncio
import collections
import contextlib
import itertools
import random
import struct
import time
from collections.abc import Callable, Iterable
from typing import Self

from ..kafka import Record
from ..mqtt5_client import take_string
from ..mqtt_client import (
    CONNACK,
    DISCONNECT,
    PINGREQ,
    PINGRESP,
    PUBACK,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    SUBACK,
    SUBSCRIBE,
    UNSUBACK,
    connect_packet,
    packet,
    publish_packet,
    string,
)
from ..waiting import PATIENCE_SECONDS, POLL_SECONDS
from .history import NEVER, Connection, Delivery, History, Message, Operation, Subscription
from .targets import DESIRED_TOPIC, KAFKA_TOPIC, RULE_PREFIX, Target

PACKET_ID = struct.Struct(">H")
SUBSCRIPTION_REFUSED = 0x80
UNSUBSCRIBE = 10


class Interrupted(Exception):
    """The broker closed a connection or refused a request. The checker decides if it may."""


class NoProgress(Exception):
    """A wait reached its deadline."""


class Round:
    """The clients of one round of an actor. `with` closes them at its end.

    `name` is unique in the history, and is part of the round's client ids and topics.
    """

    def __init__(self, target: Target, history: History, name: str, seed: int) -> None:
        self.target = target
        self.history = history
        self.name = name
        self.random = random.Random(f"{seed} {name}")
        self.clients: list[Client] = []
        self.changed = asyncio.Event()
        self._numbers = itertools.count(1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close_clients()

    def close_clients(self) -> None:
        for client in list(self.clients):
            client.close()

    def payload(self, publisher: str, cause: Message | None = None) -> str:
        """Names the publisher, a sequence number and the message that this one reacts to."""
        payload = f"{publisher}:{next(self._numbers)}"
        return f"{payload} after {cause.payload.split()[0]}" if cause else payload

    async def pause(self, longest_seconds: float) -> None:
        """Varies the interleaving. No result depends on the duration."""
        await asyncio.sleep(self.random.uniform(0, longest_seconds))

    async def holds_within(self, seconds: float, condition: Callable[[], object]) -> bool:
        """Waits for a condition. Raises `Interrupted` if a client of the round is disconnected."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():
                    for client in self.clients:
                        client.raise_if_lost()
                    self.changed.clear()
                    await self.changed.wait()
        return bool(condition())

    async def wait(self, condition: Callable[[], object], what: str) -> None:
        if not await self.holds_within(PATIENCE_SECONDS, condition):
            raise NoProgress(f"{self.name} waited for {what}")

    async def acknowledged(self, *operations: Operation) -> None:
        """Waits for the acknowledgements of those operations that get one."""
        for one in operations:
            if not isinstance(one, Message) or one.qos:
                await self.wait(lambda one=one: one.acknowledged < NEVER, f"the response to {one}")

    async def connect(self, role: str, *, persistent: bool = False) -> Client:
        """Connects to any node, and retries until one accepts. Reuse a role to resume a session."""
        connection = Connection(f"{self.name}.{role}", persistent, opened=self.history.now())
        addresses = self.random.sample(self.target.addresses, len(self.target.addresses))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_SECONDS):
                for address in itertools.cycle(addresses):
                    with contextlib.suppress(OSError, EOFError):
                        return Client(self, connection, *await _handshake(address, connection))
                    await asyncio.sleep(POLL_SECONDS)
        raise NoProgress(f"{connection.client} waited for its CONNACK")

    async def subscriber(
        self, role: str, topic_filter: str, qos: int = 1, *, persistent: bool = False
    ) -> Client:
        """A new client whose subscription is acknowledged."""
        client = await self.connect(role, persistent=persistent)
        await self.acknowledged(client.subscribe(topic_filter, qos))
        return client

    async def drain(
        self, publisher: Client, topic: str, levels: Iterable[int], *subscribers: Client
    ) -> None:
        """Passes a marker through the stream of each QoS, which exposes any missed message."""
        for qos in sorted(set(levels)):
            await self._pass_marker(publisher, topic, qos, subscribers)

    async def _pass_marker(
        self, publisher: Client, topic: str, qos: int, subscribers: Iterable[Client]
    ) -> None:
        markers: list[Message] = []

        def has_arrived() -> bool:
            return all(any(map(subscriber.has, markers)) for subscriber in subscribers)

        # A fault can drop a marker. If one is lost without a fault, the next one exposes that.
        for _ in range(PATIENCE_SECONDS):
            markers.append(publisher.publish(topic, qos))
            await self.acknowledged(markers[-1])
            if await self.holds_within(1, has_arrived):
                return
        raise NoProgress(f"{self.name} waited for {markers[0]}")


class Client:
    """One MQTT connection. It acknowledges each delivery at once, unless it `withholds` PUBACKs."""

    def __init__(
        self,
        owner: Round,
        connection: Connection,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        self.connection = connection
        self.withholds = False
        self._round = owner
        self._history = owner.history
        self._writer = writer
        self._packet_ids = itertools.count(1)
        self._requests: dict[int, Operation] = {}
        self._payloads: set[str] = set()
        self._unreleased: dict[int, Delivery] = {}
        # The deliveries acknowledged since the last ping, and those before each unanswered ping.
        self._unconfirmed: list[Delivery] = []
        self._pings: collections.deque[list[Delivery]] = collections.deque()
        self._reading = asyncio.create_task(self._read(reader))
        owner.clients.append(self)
        owner.history.connections.append(connection)

    def message(
        self, topic: str, qos: int = 0, *, retain: bool = False, cause: Message | None = None
    ) -> Message:
        """A message for `send`."""
        payload = self._round.payload(self.connection.client, cause)
        return Message(
            connection=self.connection, payload=payload, topic=topic, qos=qos, retain=retain
        )

    def subscription(self, topic_filter: str, qos: int = 1) -> Subscription:
        """A subscription for `send`."""
        return Subscription(connection=self.connection, filter=topic_filter, qos=qos)

    def send(self, *operations: Message | Subscription) -> None:
        """Sends packets in one write, and waits for nothing. On a lost connection they vanish."""
        self._history.record_write(*operations)
        self._write(b"".join(map(self._encode, operations)))

    def publish(
        self, topic: str, qos: int = 0, *, retain: bool = False, cause: Message | None = None
    ) -> Message:
        message = self.message(topic, qos, retain=retain, cause=cause)
        self.send(message)
        return message

    def subscribe(self, topic_filter: str, qos: int = 1) -> Subscription:
        subscription = self.subscription(topic_filter, qos)
        self.send(subscription)
        return subscription

    async def unsubscribe(self, topic_filter: str) -> None:
        """Publish nothing to the filter afterwards, because the checker would expect it."""
        packet_id = next(self._packet_ids)
        self._requests[packet_id] = request = Operation(connection=self.connection)
        self._write(packet(UNSUBSCRIBE << 4 | 2, PACKET_ID.pack(packet_id) + string(topic_filter)))
        await self._round.acknowledged(request)

    def resend(self, message: Message) -> None:
        """Repeats an unacknowledged message of an earlier connection."""
        message.is_resent = True
        self._write(self._encode(message))

    def has(self, message: Message) -> bool:
        return message.payload in self._payloads

    async def receive(self, message: Message) -> None:
        await self._round.wait(lambda: self.has(message), f"{message} at {self.connection.client}")

    async def ping(self, times: int = 1) -> None:
        """Makes round trips, which confirm that the broker has read all acknowledgements."""
        for _ in range(times):
            self._pings.append(self._unconfirmed)
            self._unconfirmed = []
            self._write(packet(PINGREQ << 4, b""))
            await self._round.wait(lambda: not self._pings, f"PINGRESP at {self.connection.client}")

    def close(self, *, send_disconnect: bool = True) -> None:
        if send_disconnect:
            self._write(packet(DISCONNECT << 4, b""))
        self._reading.cancel()
        self._writer.close()
        self.connection.closed = self._history.now()
        self._round.clients.remove(self)

    def raise_if_lost(self) -> None:
        if self._reading.done():
            # Raises the reader's own exception, such as that for an unexpected packet.
            self._reading.result()
            raise Interrupted(self.connection.client)

    def _write(self, data: bytes) -> None:
        if not self._writer.is_closing():
            self._writer.write(data)

    def _encode(self, operation: Message | Subscription) -> bytes:
        packet_id = next(self._packet_ids)
        self._requests[packet_id] = operation
        if isinstance(operation, Subscription):
            body = PACKET_ID.pack(packet_id) + string(operation.filter) + bytes([operation.qos])
            return packet(SUBSCRIBE << 4 | 2, body)
        return publish_packet(
            operation.topic, operation.payload, operation.qos, packet_id, retain=operation.retain
        )

    async def _read(self, reader: asyncio.StreamReader) -> None:
        try:
            while True:
                self._handle(*await _read_packet(reader))
                self._round.changed.set()
        except OSError, EOFError:
            self.connection.lost = self._history.now()
        finally:
            self._round.changed.set()

    def _handle(self, kind: int, flags: int, body: bytes) -> None:
        if kind == PUBLISH:
            self._handle_publish(flags, body)
        elif kind == PINGRESP:
            for delivery in self._pings.popleft():
                delivery.confirmed = self._history.now()
        elif kind == PUBREC:
            self._write(packet(PUBREL << 4 | 2, body))
        elif kind == PUBREL:
            self._write(packet(PUBCOMP << 4, body))
            if released := self._unreleased.pop(PACKET_ID.unpack(body)[0], None):
                self._unconfirmed.append(released)
        elif kind == SUBACK and body[2] == SUBSCRIPTION_REFUSED:
            raise ConnectionRefusedError("the subscription was refused")
        else:
            assert kind in (PUBACK, PUBCOMP, SUBACK, UNSUBACK), f"unexpected packet of type {kind}"
            self._requests.pop(PACKET_ID.unpack_from(body)[0]).acknowledged = self._history.now()

    def _handle_publish(self, flags: int, body: bytes) -> None:
        qos, is_retained = flags >> 1 & 3, bool(flags & 1)
        topic, rest = take_string(body)
        packet_id, payload = (rest[:2], rest[2:]) if qos else (b"", rest)
        now = self._history.now()
        delivery = Delivery(self.connection, topic.decode(), payload.decode(), now, is_retained)
        self._history.deliveries.append(delivery)
        self._payloads.add(delivery.payload)
        if qos == 1 and self.withholds:
            delivery.is_withheld = True
        elif qos == 1:
            self._write(packet(PUBACK << 4, packet_id))
            self._unconfirmed.append(delivery)
        elif qos == 2:
            self._write(packet(PUBREC << 4, packet_id))
            self._unreleased[PACKET_ID.unpack(packet_id)[0]] = delivery


class Producer:
    """Writes records to a Kafka topic that has a publish rule."""

    def __init__(self, owner: Round, *, is_desired: bool = False) -> None:
        self.connection = Connection(f"{owner.name}.producer")
        # Where the rule publishes this producer's records.
        self.rule_topic = f"{DESIRED_TOPIC if is_desired else RULE_PREFIX}/{owner.name}"
        self._kafka_topic = DESIRED_TOPIC if is_desired else KAFKA_TOPIC
        self._is_desired = is_desired
        self._round = owner
        owner.history.connections.append(self.connection)

    async def produce(self, topic: str | None = None, cause: Message | None = None) -> Message:
        """Stores a record, with `topic` in its `mqtt.topic` header."""
        history = self._round.history
        message = Message(
            connection=self.connection,
            payload=self._round.payload(self.connection.client, cause),
            topic=topic or self.rule_topic,
            qos=1,
            retain=self._is_desired,
            is_desired=self._is_desired,
            kafka_topic=self._kafka_topic,
            has_topic_header=topic is not None,
        )
        headers = [("mqtt.topic", topic.encode())] if topic else []
        timestamp = int(time.time() * 1000)
        record = Record(self._round.name.encode(), message.payload.encode(), timestamp, headers)
        history.record_write(message)
        if not await asyncio.to_thread(self._round.target.produce, self._kafka_topic, record):
            self.connection.lost = history.now()
            raise Interrupted(self.connection.client)
        message.acknowledged = history.now()
        return message


async def _handshake(
    address: tuple[str, int], connection: Connection
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    reader, writer = await asyncio.open_connection(*address)
    try:
        writer.write(connect_packet(connection.client, not connection.is_persistent, keep_alive=0))
        kind, _, body = await _read_packet(reader)
        assert kind == CONNACK, kind
        if body[1] != 0:
            raise ConnectionRefusedError(f"return code {body[1]}")
    except BaseException:
        writer.close()
        raise
    return reader, writer


async def _read_packet(reader: asyncio.StreamReader) -> tuple[int, int, bytes]:
    """The type, flags and body of the next packet."""
    (first,) = await reader.readexactly(1)
    length = 0
    for shift in range(0, 28, 7):
        (byte,) = await reader.readexactly(1)
        length |= (byte & 0x7F) << shift
        if not byte & 0x80:
            break
    return first >> 4, first & 15, await reader.readexactly(length)
