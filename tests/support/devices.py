"""Many MQTT devices on one thread, each with TLS, a password and a persistent session."""

import asyncio
import base64
import collections
import contextlib
import dataclasses
import hashlib
import itertools
import random
import ssl
import struct
import threading
from collections.abc import Iterable, Sequence
from typing import Self

from support.mqtt_client import (
    CONNACK,
    PUBACK,
    PUBCOMP,
    PUBREC,
    connect_packet,
    packet,
    publish_packet,
)

from .waiting import wait_until

RESPONSE_SECONDS = 20
# A thousand logins take minutes under emulation.
ALL_DEVICES_SECONDS = 600
RECONNECT_SECONDS_MAX = 3
KEEP_ALIVE_SECONDS = 300
SERVER_UNAVAILABLE = 3
PUBREL_HEADER, DISCONNECT_HEADER = 0x62, 0xE0
# Mosquitto's default.
PASSWORD_ITERATIONS = 101


def name_of(index: int) -> str:
    """The client id and user name of a device."""
    return f"device-{index:04}"


def password_file(count: int) -> str:
    """The users of `count` devices, for `sluice user import`."""
    lines = []
    for name in map(name_of, range(count)):
        salt = hashlib.shake_128(name.encode()).digest(12)
        key = hashlib.pbkdf2_hmac("sha512", _password(name).encode(), salt, PASSWORD_ITERATIONS)
        encoded = "$".join(base64.b64encode(one).decode() for one in (salt, key))
        lines.append(f"{name}:$7${PASSWORD_ITERATIONS}${encoded}\n")
    return "".join(lines)


def reading(name: str, number: int, *, redacted: bool = False) -> bytes:
    """The JSON message with this number, as it is sent or with its member `pin` set to null."""
    pin = "null" if redacted else f'"{name[-4:]}"'
    celsius = 15 + number * 7 % 100 / 10
    return f'{{"device":"{name}","number":{number},"celsius":{celsius},"pin":{pin}}}'.encode()


def _password(name: str) -> str:
    return f"password of {name}"


@dataclasses.dataclass
class _Device:
    name: str
    qos: int
    # The number of the next reading, and so the count of those that were acknowledged.
    number: int = 0
    # How often each reading was sent.
    attempts: collections.Counter[int] = dataclasses.field(default_factory=collections.Counter)
    has_pubrec: bool = False
    has_session: bool = False
    is_connected: bool = False

    @property
    def is_unfinished(self) -> bool:
        return self.number in self.attempts


class Devices:
    """Inside `with`, each device publishes to PREFIX/NAME about every `interval_seconds`.

    Every tenth uses QoS 2 and the others QoS 1. A device that loses its connection turns to the
    next address, and repeats what was not acknowledged. Only `logins_per_node` log in at once at an
    address, because one thread makes all their handshakes.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        context: ssl.SSLContext,
        prefix: str,
        count: int,
        interval_seconds: float,
        logins_per_node: int,
    ) -> None:
        self.logins = 0
        self._addresses, self._context, self._prefix = addresses, context, prefix
        self._interval_seconds = interval_seconds
        self._devices = [_Device(name_of(index), 1 if index % 10 else 2) for index in range(count)]
        self._turns = {address: asyncio.Semaphore(logins_per_node) for address in addresses}
        self._is_stopping = self._is_abandoned = False
        self._failures: list[BaseException] = []
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_abandoned = True
        self._thread.join()

    def acknowledged(self) -> int:
        """The number of messages of all devices that were acknowledged."""
        self._raise_failure()
        return sum(device.number for device in self._devices)

    def wait_for_progress(self, messages: int = 50) -> None:
        """Waits for further acknowledgements, of any devices."""
        goal = self.acknowledged() + messages
        wait_until(lambda: self.acknowledged() >= goal, f"{goal} MQTT acknowledgements")

    def wait_until_connected(self) -> None:
        """Waits until all devices are connected at the same time."""

        def is_complete() -> bool:
            self._raise_failure()
            return all(device.is_connected for device in self._devices)

        try:
            wait_until(is_complete, "all devices to connect", ALL_DEVICES_SECONDS)
        except TimeoutError as error:
            count = sum(device.is_connected for device in self._devices)
            raise TimeoutError(f"{error}: {count} are, after {self.logins} logins") from None

    def stop(self) -> None:
        """Waits for one more acknowledgement to every device, and disconnects them all."""
        numbers = [device.number for device in self._devices]

        def have_all_published() -> bool:
            self._raise_failure()
            pairs = zip(self._devices, numbers, strict=True)
            return all(device.number > number for device, number in pairs)

        wait_until(have_all_published, "a message of every device", ALL_DEVICES_SECONDS)
        self._is_stopping = True
        wait_until(lambda: not self._thread.is_alive(), "the devices to finish")
        self._raise_failure()

    def assert_stored(self, records: Iterable[tuple[bytes, bytes]]) -> None:
        """Takes keys and values. Only a QoS 1 message that was sent again may be stored again."""
        stored = collections.defaultdict(list)
        for key, value in records:
            stored[key.decode()].append(value)
        for device in self._devices:
            values = stored.pop(f"{self._prefix}/{device.name}", [])
            runs = [(value, len(list(copies))) for value, copies in itertools.groupby(values)]
            sent = [reading(device.name, one, redacted=True) for one in range(device.number)]
            assert [value for value, _ in runs] == sent, f"{device}: {values}"
            for number, (value, copies) in enumerate(runs):
                allowed = device.attempts[number] if device.qos == 1 else 1
                assert copies <= allowed, f"{copies} copies of {value!r} with QoS {device.qos}"
        assert not stored, f"keys of no device: {list(stored)}"

    def _raise_failure(self) -> None:
        if self._failures:
            raise self._failures[0]

    async def _run(self) -> None:
        tasks = [asyncio.create_task(self._operate(*one)) for one in enumerate(self._devices)]
        while not self._is_abandoned and not all(task.done() for task in tasks):
            await asyncio.sleep(0.5)

    async def _operate(self, index: int, device: _Device) -> None:
        chance = random.Random(index)
        for address in itertools.islice(itertools.cycle(self._addresses), index, None):
            await asyncio.sleep(chance.uniform(0, RECONNECT_SECONDS_MAX))
            if self._is_stopping and not device.is_unfinished:
                return
            try:
                return await self._use_connection(device, address, chance)
            except OSError, EOFError:
                pass
            except Exception as error:
                return self._failures.append(error)
            finally:
                device.is_connected = False

    async def _use_connection(self, device: _Device, address: str, chance: random.Random) -> None:
        host, port = address.rsplit(":", 1)
        with contextlib.ExitStack() as stack:
            async with self._turns[address], asyncio.timeout(RESPONSE_SECONDS):
                reader, writer = await asyncio.open_connection(host, int(port), ssl=self._context)
                stack.callback(writer.transport.abort)
                await self._log_in(device, reader, writer)
            while device.is_unfinished or not self._is_stopping:
                if not device.is_unfinished:
                    await _idle(reader, chance.uniform(0.5, 1.5) * self._interval_seconds)
                async with asyncio.timeout(RESPONSE_SECONDS):
                    await self._publish(device, reader, writer)
            writer.write(packet(DISCONNECT_HEADER, b""))

    async def _log_in(
        self, device: _Device, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        name = device.name
        writer.write(connect_packet(name, False, KEEP_ALIVE_SECONDS, name, _password(name)))
        has_session, code = await _receive(reader, CONNACK)
        if code == SERVER_UNAVAILABLE:
            raise ConnectionRefusedError
        assert code == 0, f"{name} was refused with code {code}"
        assert has_session or not device.has_session, f"{name} has lost its session"
        device.has_session = device.is_connected = True
        self.logins += 1

    async def _publish(
        self, device: _Device, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        packet_id = device.number % 0xFFFF + 1
        encoded_id = struct.pack(">H", packet_id)
        if not device.has_pubrec:
            topic, payload = f"{self._prefix}/{device.name}", reading(device.name, device.number)
            writer.write(
                publish_packet(topic, payload, device.qos, packet_id, device.is_unfinished)
            )
            device.attempts[device.number] += 1
            assert await _receive(reader, PUBACK if device.qos == 1 else PUBREC) == encoded_id
        if device.qos == 2:
            device.has_pubrec = True
            writer.write(packet(PUBREL_HEADER, encoded_id))
            assert await _receive(reader, PUBCOMP) == encoded_id
            device.has_pubrec = False
        device.number += 1


async def _receive(reader: asyncio.StreamReader, kind: int) -> bytes:
    """The body of a packet. All that a publisher gets have two bytes."""
    received = await reader.readexactly(4)
    assert received[:2] == bytes([kind << 4, 2]), f"{received!r} is no packet of type {kind}"
    return received[2:]


async def _idle(reader: asyncio.StreamReader, seconds: float) -> None:
    """Sleeps, but notices when the connection ends."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            received = await reader.readexactly(1)
        raise AssertionError(f"an idle publisher has received {received!r}")
