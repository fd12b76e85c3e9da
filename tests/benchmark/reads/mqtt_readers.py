"""The readers of MQTT messages. Each gets a running gateway and a scale."""

import random
from collections.abc import Iterable

from counting import (
    RECORD_COUNT,
    VALUE_BYTES,
    WAIT_SECONDS,
    Count,
    cold_reads_of,
    reads_of,
    restart,
    value,
)

from support import Broker, desired_state, tiered, wait_until
from support.forwarding import LimitedBroker, bridge_table, forwarding
from support.kafka import LATEST
from support.mqtt_client import Client
from support.producers import publish

# At the usual size, a table of large values exceeds the cache that it may use.
TABLE_COUNT = 10_000
LARGE_VALUE_BYTES = 1100
DEVICE_VALUE_COUNT = 20
DEVICE_COUNT = 100
COMMAND_COUNT = 5
COMMAND_BYTES = 200


def publish_readings(gateway: Broker, count: int) -> None:
    """Readings of 100 sensors, in turn."""
    source = random.Random(1)
    publish(
        gateway.mqtt_port, ((f"plant/{number % 100}", value(source)) for number in range(count))
    )


def bridge(gateway: Broker, scale: int) -> Count:
    """A bridge drains the backlog of an outage."""
    count = RECORD_COUNT * scale
    with LimitedBroker() as remote:
        remote.is_up = False
        gateway.tables = bridge_table(remote.port)
        restart(gateway)
        wait_until(lambda: forwarding(gateway), "the bridge")
        publish_readings(gateway, count)

        def drain() -> None:
            remote.is_up = True
            wait_until(lambda: len(remote.arrivals) >= count, "the backlog", WAIT_SECONDS)

        return Count(cold_reads_of(gateway, drain), count * VALUE_BYTES)


def backlog(gateway: Broker, scale: int, topic_filter: str) -> Count:
    """A session returns. Its filter counts against the whole range that it covers."""
    count = RECORD_COUNT * scale
    client = Client(gateway.mqtt_port, "collector", clean=False)
    client.subscribe(1, (topic_filter, 1))
    client.disconnect()
    publish_readings(gateway, count)

    def drain() -> None:
        client = Client(gateway.mqtt_port, "collector", clean=False, keep_alive=0)
        for _ in range(count if topic_filter.endswith("#") else count // 100):
            client.message(WAIT_SECONDS)
        client.disconnect()

    return Count(cold_reads_of(gateway, drain), count * VALUE_BYTES)


def sessions(gateway: Broker, scale: int) -> Count:
    """Devices return, each for five commands that are scattered among the readings."""
    source = random.Random(1)
    for device in range(DEVICE_COUNT):
        client = Client(gateway.mqtt_port, f"device-{device}", clean=False)
        client.subscribe(1, (f"command/{device}", 1))
        client.disconnect()
    topics = [f"command/{device}" for device in range(DEVICE_COUNT)] * COMMAND_COUNT
    topics += ["reading"] * 5 * RECORD_COUNT * scale
    source.shuffle(topics)
    publish(gateway.mqtt_port, ((topic, value(source, COMMAND_BYTES)) for topic in topics))

    def drain() -> None:
        for device in range(DEVICE_COUNT):
            client = Client(gateway.mqtt_port, f"device-{device}", clean=False)
            for _ in range(COMMAND_COUNT):
                client.message(WAIT_SECONDS)
            client.disconnect()

    # No restart, after which the broker would scan the log once for all sessions.
    return Count(reads_of(gateway, drain), DEVICE_COUNT * COMMAND_COUNT * COMMAND_BYTES)


def table_of(count: int, value_bytes: int) -> dict[str, bytes]:
    """The values of devices, in a random order."""
    source = random.Random(1)
    keys = (divmod(number, DEVICE_VALUE_COUNT) for number in source.sample(range(count), count))
    return {f"{device}/{setting}": value(source, value_bytes) for device, setting in keys}


def receive(gateway: Broker, topic_filter: str, table: dict[str, bytes]) -> None:
    """A new subscriber gets exactly these values."""
    client = Client(gateway.mqtt_port, keep_alive=0)
    client.subscribe(1, (topic_filter, 0))
    received = dict(client.message(WAIT_SECONDS)[:2] for _ in table)
    assert received == {f"set/{key}": value for key, value in table.items()}
    client.disconnect()


def subscribe_as_devices(gateway: Broker, table: dict[str, bytes], devices: Iterable[int]) -> None:
    """One after another gets its own values."""
    for device in devices:
        keys = (f"{device}/{setting}" for setting in range(DEVICE_VALUE_COUNT))
        receive(gateway, f"set/{device}/#", {key: table[key] for key in keys})


def read_table(gateway: Broker, table: dict[str, bytes], is_by_device: bool) -> Count:
    """After a restart, one subscriber gets the table, or each of some devices its values."""
    restart(gateway)
    # This one waits for the index, which reads the log once for all subscribers.
    subscribe_as_devices(gateway, table, [0])
    value_bytes = len(table["0/0"])
    if not is_by_device:
        read_bytes = reads_of(gateway, lambda: receive(gateway, "set/#", table))
        return Count(read_bytes, len(table) * value_bytes)
    devices = random.Random(2).sample(range(len(table) // DEVICE_VALUE_COUNT), DEVICE_COUNT)
    read_bytes = reads_of(gateway, lambda: subscribe_as_devices(gateway, table, devices))
    return Count(read_bytes, DEVICE_COUNT * DEVICE_VALUE_COUNT * value_bytes)


def retained(gateway: Broker, scale: int, value_bytes: int, is_by_device: bool = False) -> Count:
    """Clients have retained a table."""
    table = table_of(TABLE_COUNT * scale, value_bytes)
    publish(gateway.mqtt_port, ((f"set/{key}", table[key]) for key in table), retain=True)
    return read_table(gateway, table, is_by_device)


def desired(gateway: Broker, scale: int, value_bytes: int, is_by_device: bool = False) -> Count:
    """A downlink has copied a table that the centre has in large batches."""
    table = table_of(TABLE_COUNT * scale, value_bytes)
    with Broker(gateway.data_dir.parent / "centre") as centre:
        for broker in (centre, gateway):
            broker.cli("topic", "create", desired_state.TOPIC, *desired_state.COMPACT)
        desired_state.write_table(centre, table, 500)
        gateway.settings |= desired_state.SETTINGS
        gateway.tables = desired_state.downlink(centre)
        restart(gateway)

        def is_copied() -> object:
            return tiered.offset(gateway, desired_state.TOPIC, LATEST) == len(table)

        wait_until(is_copied, "the copy", WAIT_SECONDS)
        return read_table(gateway, table, is_by_device)
