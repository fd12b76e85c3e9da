"""Transforms, users, ACLs and quotas for a recording, and the checks that they are in force."""

import json
import tempfile
from pathlib import Path

from support import Broker, free_port, wait_until
from support.kafka import Connection, OwnerConnection, checked
from support.secure import PASSWORD, SecureConnection, table
from support.stored import TRANSFORMED_PREFIX

RAW, COPIED, HELD = (TRANSFORMED_PREFIX + name for name in ("raw", "copied", "held"))
TOPIC_AUTHORIZATION_FAILED = 29
BYTE_RATE = 1_000_000.0


def copying_module() -> bytes:
    """A module that writes every record unchanged, assembled here so that it holds no SDK."""

    def vector(items: list[bytes]) -> bytes:
        return bytes([len(items)]) + b"".join(items)

    def sized(content: bytes) -> bytes:
        size = len(content)
        return bytes([size] if size < 128 else [size & 127 | 128, size >> 7]) + content

    i32, zero, buffer, length = b"\x7f", b"\x41\x00", b"\x41\x10", b"\x41\x80\x20"
    arities = {
        "check_abi_version_2": 0,
        "read_batch_header": 10,
        "read_next_record": 5,
        "write_record": 2,
    }
    types = [b"\x60" + vector([i32] * n) + vector([i32] * (n > 0)) for n in arities.values()]
    imports = [
        sized(b"redpanda_transform") + sized(name.encode()) + bytes([0, index])
        for index, name in enumerate(arities)
    ]
    read_header, read_record = zero * 10 + b"\x10\x01\x1a", zero * 3 + buffer + length + b"\x10\x02"
    loop = b"\x03\x40" + read_header + buffer + read_record + b"\x10\x03\x1a\x0c\x00\x0b"
    sections = {
        1: types,
        2: imports,
        3: [b"\x00"],
        5: [b"\x00\x01"],
        7: [sized(b"memory") + b"\x02\x00", sized(b"_start") + b"\x00\x04"],
        10: [sized(b"\x00" + loop + b"\x0b")],
    }
    body = b"".join(bytes([number]) + sized(vector(items)) for number, items in sections.items())
    return b"\0asm\x01\0\0\0" + body


def write_module(directory: Path) -> Path:
    file = directory / "copy.wasm"
    file.write_bytes(copying_module())
    return file


def write(broker: Broker) -> None:
    """A running and a paused transform, and a user with rules and a quota. Needs a listener."""
    broker.cli("topic", "create", RAW, COPIED, HELD, "--partitions", 1)
    with tempfile.TemporaryDirectory() as scratch:
        file = write_module(Path(scratch))
        for name, output in (("copy", COPIED), ("held", HELD)):
            flags = ["--name", name, "--file", file, "-i", RAW, "-o", output]
            broker.cli("transform", "deploy", *flags, "--from-offset", "start")
    broker.cli("transform", "pause", "held")
    broker.cli("produce", RAW, stdin="a\nb\n")
    _values_until(broker, COPIED, "b")
    broker.cli("user", "create", "ada", stdin=PASSWORD + "\n")
    prefix = ["--topic", TRANSFORMED_PREFIX, "--prefixed"]
    broker.cli("acl", "create", "--user", "ada", "--allow", "read", *prefix)
    broker.cli("acl", "create", "--user", "*", "--deny", "all", "--topic", RAW)
    entity = [{"entity_type": "user", "entity_name": "ada"}]
    ops = [{"key": "producer_byte_rate", "value": BYTE_RATE, "remove": False}]
    with OwnerConnection(broker.bootstrap) as kafka:
        response = kafka.ask("AlterClientQuotas", 1, entries=[{"entity": entity, "ops": ops}])
    checked(response.entries[0])


def add_listener(broker: Broker) -> str:
    """Gives a broker that is not started yet a listener with SASL, and returns its address."""
    address = f"{broker.host}:{free_port()}"
    keys = {"name": "plant", "listen": address, "authentication": "sasl"}
    broker.tables += table("listener", keys)
    return address


def assert_in_force(broker: Broker, listener: str) -> None:
    """What `write` stored has the same effect, and no output is written twice."""
    rows = json.loads(broker.cli("transform", "list", "--output", "json").stdout)
    assert [row["name"] for row in rows if row["state"] == "paused"] == ["held"]
    broker.cli("produce", RAW, stdin="c\n")
    broker.cli("transform", "resume", "held")
    for topic in (COPIED, HELD):
        assert _values_until(broker, topic, "c") == ["a", "b", "c"]
    with SecureConnection(listener) as ada:
        assert ada.scram("ada", PASSWORD) == 0
        topics = ada.ask("Metadata", 4, topics=[{"name": COPIED}, {"name": RAW}]).topics
    codes = {topic.name: topic.error_code for topic in topics}
    assert codes == {COPIED: 0, RAW: TOPIC_AUTHORIZATION_FAILED}
    with Connection(broker.bootstrap) as kafka:
        (quota,) = kafka.ask("DescribeClientQuotas", 1, components=[], strict=False).entries
    assert (quota.entity[0].entity_name, quota.values[0].value) == ("ada", BYTE_RATE)


def _values_until(broker: Broker, topic: str, last: str) -> list[str]:
    def values() -> list[str]:
        return broker.cli("consume", topic, "-e", "-o", "start", "-f", r"%v\n").stdout.split()

    wait_until(lambda: last in values(), f"{last!r} in {topic}")
    return values()
