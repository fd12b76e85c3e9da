r"""Writes the data directories of one format number, and their expected contents.

    SLUICE=path/to/sluice PYTHONPATH=tests:tests/clients/python \
        tests/.cache/venv/bin/python tests/release/record_directories.py tests/release/format-N

Run it once for each new format, with the binary that introduces it; recordings are never replaced.
Each archive holds a gateway and the central broker of its mirror. The gateway is restarted half
way, so that it has state from before and after a checkpoint.
"""

import sys
import tarfile
import tempfile
from collections import defaultdict
from contextlib import closing
from pathlib import Path
from typing import Any

import json_file
import stored_services

from support import PATIENCE_SECONDS, Broker, mqtt_client, run_sluice, stored, wait_until
from support.kafka import NO_PRODUCER, Connection, Record, batch
from support.relay import Relay

FIRST_TIMESTAMP = 1_700_000_000_000
CENTURY_MS = 100 * 365 * 86_400_000
CODECS = range(5)
LAST_VALUE = b"the last acknowledged record"
OFFSETS = {
    "billing": [["orders", 0, 7, "second commit"], ["orders", 1, 3, ""]],
    "audit": [["orders", 2, 1, "after the restart"]],
}


class Writer:
    """Produces records and remembers them, to check what the broker returns."""

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        self.written: dict[tuple[str, int], list[Record]] = defaultdict(list)
        self.count = 0

    def record(self, key: bytes | None, value: bytes | None) -> Record:
        self.count += 1
        headers = (("unit", b"celsius"), ("empty", None)) if self.count % 4 == 0 else ()
        return Record(key, value, FIRST_TIMESTAMP + 1000 * self.count, headers)

    def send(
        self,
        topic: str,
        partition: int,
        pairs: list[tuple[bytes | None, bytes | None]],
        codec: int = 0,
        producer: tuple[int, int, int] = NO_PRODUCER,
    ) -> dict[str, Any]:
        records = [self.record(key, value) for key, value in pairs]
        data = batch(records, codec, producer)
        with Connection(self.broker.bootstrap) as kafka:
            base = kafka.produce(topic, partition, data)
        self.written[topic, partition] += [
            record._replace(offset=base + delta) for delta, record in enumerate(records)
        ]
        return {"base_offset": base, "hex": data.hex()}

    def fill(self, topic: str, partition: int, count: int, **options: Any) -> dict[str, Any]:
        numbers = range(self.count, self.count + count)
        pairs = [(b"key-%d" % number, b"value-%d" % number) for number in numbers]
        return self.send(topic, partition, pairs, **options)

    def verify(self) -> None:
        with Connection(self.broker.bootstrap) as kafka:
            for (topic, partition), records in self.written.items():
                if kafka.read(topic, partition) != records:
                    raise AssertionError(f"{topic}-{partition} differs from what was written")


def create(broker: Broker, topic: str, partitions: int, *configs: str) -> None:
    flags = [f"--config={config}" for config in configs]
    broker.cli("topic", "create", topic, "--partitions", partitions, *flags)


def write_topics(writer: Writer) -> None:
    """All codecs, null and binary fields, and topics that were altered, trimmed or deleted."""
    gateway = writer.broker
    create(gateway, "orders", 2, f"retention.ms={CENTURY_MS}", "max.message.bytes=500000")
    for codec in CODECS:
        # The client sends a batch uncompressed unless compression makes it smaller.
        pairs = [(b"codec-%d" % codec, b"compressible " * 40), (None, bytes(range(256)))]
        writer.send("orders", 0, pairs, codec)
    writer.send("orders", 1, [(b"null", None), (b"", b""), (None, b"no key")])
    create(gateway, "empty", 1)
    create(gateway, "trimmed", 1, "segment.bytes=65536")
    for number in range(12):
        writer.send("trimmed", 0, [(b"%d" % number, b"%d " % number * 8000)])
    gateway.cli("topic", "trim", "trimmed", "--offset", 5)
    del writer.written["trimmed", 0][:5]
    for topic in ("deleted", "recreated"):
        create(gateway, topic, 1)
        writer.fill(topic, 0, 3)
        del writer.written[topic, 0]


def change_topics(writer: Writer) -> None:
    gateway = writer.broker
    gateway.cli("topic", "alter", "orders", "--partitions", 3)
    gateway.cli("topic", "alter", "orders", "--set", "max.message.bytes=600000")
    gateway.cli("topic", "delete", "deleted", "recreated")
    create(gateway, "recreated", 2, "retention.bytes=1000000000")
    writer.fill("recreated", 1, 2)
    writer.fill("orders", 2, 2)


def write_compacted(writer: Writer) -> None:
    """Leaves one record for each key, so that further compactions change nothing."""
    configs = ["cleanup.policy=compact", "segment.bytes=65536", "min.cleanable.dirty.ratio=0.01"]
    create(writer.broker, "state", 1, *configs, f"delete.retention.ms={CENTURY_MS}")
    for version in range(4):
        pairs = [
            (b"valve-%d" % key, b"%d.%d " % (key, version) * 2000) for key in range(version, 6)
        ]
        writer.send("state", 0, pairs)
    writer.send("state", 0, [(b"valve-4", None)])
    for number in range(4):
        writer.send("state", 0, [(b"closes-a-segment-%d" % number, b"x" * 40_000)])
    latest = {record.key: record for record in writer.written["state", 0]}
    kept = sorted(latest.values(), key=lambda record: record.offset)
    writer.written["state", 0] = kept
    with Connection(writer.broker.bootstrap) as kafka:
        wait_until(lambda: kafka.read("state") == kept, "the compaction")


def write_idempotent(writer: Writer, partition: int) -> dict[str, Any]:
    with Connection(writer.broker.bootstrap) as kafka:
        producer_id, epoch = stored.new_producer(kafka)
    batches = [
        writer.fill("payments", partition, 2, producer=(producer_id, epoch, sequence))
        for sequence in (0, 2, 4)
    ]
    return {
        "topic": "payments",
        "partition": partition,
        "id": producer_id,
        "epoch": epoch,
        "next_sequence": 6,
        "batches": batches,
    }


def write_offsets(gateway: Broker, group: str, offsets: list[list[Any]]) -> None:
    with Connection(gateway.bootstrap) as kafka:
        wait_until(lambda: stored.is_group_loaded(kafka, group), f"the coordinator of {group}")
        stored.commit(kafka, group, offsets)


def begin_mqtt(gateway: Broker) -> None:
    """Sessions, one with an acknowledged and an unacknowledged message, and retained messages."""
    worker = stored.mqtt(gateway, "worker", clean=False)
    worker.subscribe(1, ("$share/workers/jobs/#", 1))
    worker.disconnect()
    display = stored.mqtt(gateway, "display", clean=False)
    display.subscribe(1, ("plant/+/temperature", 1))
    for payload in ("acknowledged", "unacknowledged"):
        stored.publish(gateway, "plant/north/temperature", payload)
        display.message(PATIENCE_SECONDS, acknowledge=payload == "acknowledged")
    display.disconnect()
    wait_until(lambda: not gateway.admin_json("/mqtt")["clients"], "the clients to disconnect")
    stored.publish(gateway, "plant/south/temperature", "before the restart")
    stored.publish(gateway, "jobs/1", "before the restart")
    for name in ("kept", "replaced", "cleared"):
        stored.publish(gateway, f"status/{name}", "first", retain=True)


def finish_mqtt(gateway: Broker) -> dict[str, Any]:
    """More pending and retained messages, and a QoS 2 publish that lacks its PUBREL."""
    stored.publish(gateway, "plant/north/pressure", "not subscribed")
    stored.publish(gateway, "plant/north/temperature", "after the restart")
    stored.publish(gateway, "jobs/2", "after the restart")
    stored.publish(gateway, "status/replaced", "second", retain=True)
    stored.publish(gateway, "status/cleared", "", retain=True)
    meter = stored.mqtt(gateway, "meter", clean=False)
    meter.publish("meters/1", "exactly once", qos=2, packet_id=77)
    meter.expect(mqtt_client.PUBREC, 77)
    meter.close()
    return {
        "sessions": {
            "display": [
                ["plant/north/temperature", "unacknowledged"],
                ["plant/south/temperature", "before the restart"],
                ["plant/north/temperature", "after the restart"],
            ],
            "worker": [["jobs/1", "before the restart"], ["jobs/2", "after the restart"]],
        },
        "retained": {"status/kept": "first", "status/replaced": "second"},
        "unreleased": {
            "client": "meter",
            "packet_id": 77,
            "topic": "meters/1",
            "payload": "exactly once",
        },
    }


def mirror_some(local: Writer, remote: Writer) -> None:
    """Sends records in both directions and waits until they have arrived."""
    for partition in (0, 1):
        local.fill("sensors.heat", partition, 3)
    remote.fill("commands", 0, 3)

    def has_arrived() -> bool:
        status = stored.mirror_status(local.broker, "headquarters")
        cursors = sorted(lane["cursor"] for lane in status.get("lanes", []))
        down = [lane["next_offset"] for lane in status.get("downlink", {}).get("lanes", [])]
        up_count, down_count = local.written["sensors.heat", 0], remote.written["commands", 0]
        return cursors == [len(up_count)] * 2 and down == [len(down_count)]

    wait_until(has_arrived, "the mirror")


def interrupt_mirror(local: Writer, remote: Writer, link: Relay) -> None:
    """Cuts the link when the central broker has a batch whose response the gateway lacks."""
    link.arm("hold")
    local.fill("sensors.heat", 0, 2)
    count = len(local.written["sensors.heat", 0])
    with Connection(remote.broker.bootstrap) as kafka:
        wait_until(lambda: len(kafka.read("plant-7.sensors.heat")) == count, "the held batch")
    link.cut()
    lanes = stored.mirror_status(local.broker, "headquarters")["lanes"]
    if sum(lane["lag_records"] for lane in lanes) != 2:
        raise AssertionError(f"the gateway received the response: {lanes}")
    for partition in (0, 1):
        local.fill("sensors.heat", partition, 3)
    create(local.broker, "sensors.flow", 1)
    local.fill("sensors.flow", 0, 2)
    remote.fill("commands", 0, 2)


def write_all(gateway: Broker, central: Broker, link: Relay) -> dict[str, Any]:
    local, remote = Writer(gateway), Writer(central)
    # The pause is refused until the first start has created the topic that stores it.
    wait_until(lambda: gateway.admin("POST", "/mirrors/archive/pause")[0] == 200, "the pause")
    create(central, "commands", 1)
    create(gateway, "sensors.heat", 2)
    create(gateway, "payments", 2)
    write_topics(local)
    write_compacted(local)
    producers = [write_idempotent(local, 0)]
    write_offsets(gateway, "billing", [["orders", 0, 2, "first commit"], ["orders", 1, 3, ""]])
    begin_mqtt(gateway)
    mirror_some(local, remote)

    gateway.stop()
    gateway.start()

    change_topics(local)
    mirror_some(local, remote)
    interrupt_mirror(local, remote, link)
    producers.append(write_idempotent(local, 1))
    write_offsets(gateway, "billing", OFFSETS["billing"][:1])
    write_offsets(gateway, "audit", OFFSETS["audit"])
    stored_services.write(gateway)
    mqtt = finish_mqtt(gateway)
    local.send("orders", 1, [(None, LAST_VALUE)])
    local.verify()
    remote.verify()
    return {
        "gateway": stored.contents(gateway),
        "central": stored.contents(central),
        "producers": producers,
        "groups": OFFSETS,
        "mqtt": mqtt,
    }


def holds_last_value(directory: Path) -> bool:
    return any(LAST_VALUE in path.read_bytes() for path in directory.rglob("*") if path.is_file())


def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


def record(target: Path, name: str, shards: int, scratch: Path) -> None:
    central = stored.central_broker(scratch)
    with closing(Relay(central.bootstrap)) as link:
        central.settings["kafka.advertise"] = link.bootstrap
        gateway = stored.gateway_broker(scratch, shards, link.bootstrap)
        stored_services.add_listener(gateway)
        with central, gateway:
            expected = write_all(gateway, central, link)
            if name == "killed":
                gateway.kill()
                data = gateway.data_dir
                if holds_last_value(data / "logs") or not holds_last_value(data / "journal"):
                    raise AssertionError("the last record must be in the journal only")
            else:
                gateway.stop()
            central.stop()
    with tarfile.open(target / f"{name}.tar.xz", "x:xz") as archive:
        for broker in (gateway, central):
            archive.add(broker.data_dir, broker.data_dir.relative_to(scratch), filter=without_owner)
    origin = {"written_by": run_sluice("--version").stdout.strip(), "shards": shards}
    json_file.write(target / f"{name}.json", origin | expected)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    target = Path(sys.argv[1])
    target.mkdir(exist_ok=True)
    for name, shards in (("stopped", 1), ("killed", 2)):
        with tempfile.TemporaryDirectory() as scratch:
            record(target, name, shards, Path(scratch))


if __name__ == "__main__":
    main()
