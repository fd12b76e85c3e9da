"""Every kind of client at once on a `FullSite`, and the check of every output.

| Topic      | Written by                                | Schema         | Tiered and mirrored |
|------------|-------------------------------------------|----------------|---------------------|
| readings-N | MQTT devices, through the built-in redact | JSON Schema    | yes                 |
| copies-N   | A WebAssembly transform, from readings-N  |                | no                  |
| history-N  | `HistoryWorkload`                         |                | yes                 |
| orders-N   | `TransactionWorkload`                     |                | yes                 |
| meters-N   | HTTP clients                              | Avro, with ids | yes                 |

Segments are tiny, so that a light load is packed, uploaded and evicted within a minute or two.
"""

import contextlib
import json
import struct
import zlib
from pathlib import Path
from typing import Any, Self

from support.origins import source_position

from . import meters, wait_until
from .devices import Devices
from .full_site import DEVICES, USER, FullSite
from .history import ABORTED
from .history_workload import HistoryWorkload
from .http_ingest import Http
from .kafka import LATEST, Connection
from .secure import PASSWORD
from .tiered import EARLIEST_LOCAL, SEGMENT_BYTES
from .transaction_workload import TransactionWorkload
from .transactions import Client, consume
from .transforms import deploy, deploy_builtin

PARTITIONS = 3
PUBLISH_INTERVAL_SECONDS = 10
LOGINS_PER_NODE = 24
# No jump of a node's clock may refuse or expire a record.
CONFIGS = {"retention.ms": -1, "message.timestamp.after.max.ms": 10**15}
KINDS = ("readings", "copies", "history", "orders", "meters")
# Closed segments stay for a while, so that the tiered topics have packed ones too.
TIERED = {"remote.storage.enable": "true", "local.retention.bytes": 2 * SEGMENT_BYTES}
READING_SCHEMA = {
    "type": "object",
    "properties": {"number": {"type": "integer"}, "pin": {"type": "null"}},
    "required": ["device", "number", "celsius", "pin"],
}
# The centre's registry has the meters' schema under this id.
CENTRE_SCHEMA_ID = 7
SUFFIX = "!"
HTTP_LOGIN = {"Authorization": f"Token {USER}:{PASSWORD}"}
UNPROCESSABLE = 422
EVICTION_SECONDS = 600


class FullWorkload:
    """Runs inside `with`, on new topics that end in `number`. `judge` ends it.

    `slowdown` divides all rates, but not the number of clients.
    """

    def __init__(self, site: FullSite, number: int, seed: float, slowdown: int = 1) -> None:
        self._slowdown = slowdown
        self.topics = {kind: f"{kind}-{number}" for kind in KINDS}
        self._site, self._number, self._seed = site, number, seed
        self._tiered = [topic for kind, topic in self.topics.items() if kind != "copies"]
        self._stack = contextlib.ExitStack()
        self._checksums: dict[tuple[str, int], int] = {}

    def __enter__(self) -> Self:
        self._register_schemas()
        self._create_topics()
        self._deploy_transforms()
        self._assert_validated()
        site, login, topics = self._site, self._site.login, self.topics
        prefix, bootstrap = f"plant/{self._number}", ",".join(site.addresses("kafka"))
        slowdown = self._slowdown
        self._devices = Devices(
            site.addresses("mqtt"),
            login.context,
            prefix,
            DEVICES,
            PUBLISH_INTERVAL_SECONDS * slowdown,
            max(1, LOGINS_PER_NODE // slowdown**2),
        )
        self._history = HistoryWorkload(
            site,
            topics["history"],
            rate=10 // slowdown,
            sizes=(40, 200, 900 * slowdown),
            access=login,
            pause_seconds=0.3 * slowdown,
        )
        self._orders = TransactionWorkload(
            bootstrap,
            topics["orders"],
            PARTITIONS,
            (1, 2),
            self._seed,
            login,
            pause_seconds=slowdown,
            value_bytes=1500,
        )
        self._meters = meters.Meters(
            site.addresses("http"),
            login.context,
            HTTP_LOGIN,
            topics["meters"],
            PARTITIONS,
            self._schema_id,
            pause_seconds=0.15 * slowdown,
        )
        with contextlib.ExitStack() as stack:
            for client in (self._devices, self._history, self._orders, self._meters):
                stack.enter_context(client)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def wait_for_progress(self) -> None:
        """Waits until clients of every kind have got new acknowledgements."""
        self._devices.wait_for_progress()
        self._history.wait_for_progress(3)
        self._orders.wait_for_progress(1)
        self._meters.wait_for_progress()

    def wait_for_all_devices(self) -> None:
        """Waits until all devices are connected at the same time."""
        self._devices.wait_until_connected()

    def judge(self, directory: Path) -> dict[str, int]:
        """Checks all outputs, after the cluster is healed. Returns counts."""
        self._wait_for_every_feature()
        downloads = self._site.bucket.requests["GET"]
        self._devices.stop()
        self._meters.stop()
        history, transactions = self._history.judge(directory), self._orders.judge(directory)
        assert self._history.client_errors == [] and self._orders.rejections == []
        assert transactions[ABORTED] > 0
        mirrored = sum(map(self._check_topic, self._tiered))
        assert self._site.bucket.requests["GET"] > downloads
        return {
            "MQTT logins": self._devices.logins,
            "MQTT messages": self._devices.acknowledged(),
            "HTTP records": sum(self._meters.counts),
            "Kafka records": history["final"],
            **{f"{outcome} transactions": count for outcome, count in transactions.items()},
            "mirrored records": mirrored,
        }

    def delete_transforms(self) -> None:
        """Makes their memory available to the next workload."""
        for name in ("redact", "copy"):
            self._site.cli("transform", "delete", f"{name}-{self._number}")

    def assert_unchanged(self) -> None:
        """The topics still have what `judge` has read."""
        before = dict(self._checksums)
        for topic, partition in before:
            self._read(topic, partition)
        assert self._checksums == before

    def delete_topics(self) -> None:
        """On the site only."""
        for topic in self.topics.values():
            self._site.cli("topic", "delete", topic)

    def _register_schemas(self) -> None:
        site, subject = self._site, f"{self.topics['meters']}-value"
        registry = site.registry(site.nodes[-1])
        registry.register("reading", {"schemaType": "JSON", "schema": json.dumps(READING_SCHEMA)})
        self._schema_id = registry.register(subject, meters.SCHEMA)
        site.registry(site.centre).adopt(subject, meters.SCHEMA, CENTRE_SCHEMA_ID)

    def _create_topics(self) -> None:
        validation = {
            "readings": {"sluice.value.schema.subject": "reading"},
            "meters": {"confluent.value.schema.validation": "true"},
        }
        flags = [f"--config={key}={value}" for key, value in CONFIGS.items()]
        for kind, topic in self.topics.items():
            configs = CONFIGS | {"segment.bytes": SEGMENT_BYTES} | validation.get(kind, {})
            if topic in self._tiered:
                configs |= TIERED
                self._site.centre.cli("topic", "create", topic, "--partitions", PARTITIONS, *flags)
            self._site.create_topic(topic, PARTITIONS, configs=configs)

    def _deploy_transforms(self) -> None:
        readings, copies = self.topics["readings"], self.topics["copies"]
        flags = f"-i {readings} --on ingest --var FIELDS=pin"
        deploy_builtin(self._site, f"redact-{self._number}", "redact", flags)
        flags = f"-i {readings} -o {copies} --var SUFFIX={SUFFIX}"
        deploy(self._site, f"copy-{self._number}", "probe", flags)

    def _assert_validated(self) -> None:
        client = Http(self._site.addresses("http")[-1], HTTP_LOGIN, self._site.login.context)
        invalid = {"readings": b'{"device":"x"}', "meters": meters.value(CENTRE_SCHEMA_ID, 0, 0)}
        for kind, body in invalid.items():
            path = f"/topics/{self.topics[kind]}"

            def refusal(path: str = path, body: bytes = body) -> Any:
                reply = client.post(path, body)
                return reply.status not in meters.RETRIABLE and reply

            reply = wait_until(refusal, f"a response from {path}")
            assert reply.status == UNPROCESSABLE and "subject" in reply.json["message"], reply
        client.connection.close()

    def _wait_for_every_feature(self) -> None:
        """All devices are connected, and every node has packed and every partition evicted."""
        site = self._site

        def gauges(name: str) -> list[float]:
            return [node.metrics().total(name) for node in site.nodes]

        self.wait_for_all_devices()
        wait_until(lambda: max(gauges("sluice_mqtt_connections")) >= DEVICES, "the connections")
        wait_until(lambda: min(gauges("sluice_storage_packed_segments")) > 0, "packed segments")
        with Client(site.bootstrap) as client:
            for topic in self._tiered:
                for partition in range(PARTITIONS):
                    wait_until(
                        lambda place=(topic, partition): _local_start(client, *place) > 0,
                        f"an eviction from {topic}-{partition}",
                        EVICTION_SECONDS,
                    )

    def _check_topic(self, topic: str) -> int:
        partitions = [self._read(topic, partition) for partition in range(PARTITIONS)]
        if topic == self.topics["readings"]:
            self._devices.assert_stored(one[1:] for records in partitions for one in records)
        for partition, records in enumerate(partitions):
            if topic == self.topics["readings"]:
                self._assert_copied(partition, records)
            if topic == self.topics["meters"]:
                self._meters.assert_stored(partition, [value for _, _, value in records])
                prefix = struct.pack(">bi", 0, CENTRE_SCHEMA_ID)
                records = [(*place, prefix + value[len(prefix) :]) for *place, value in records]
            self._assert_mirrored(topic, partition, records)
        return sum(map(len, partitions))

    def _read(self, topic: str, partition: int) -> list[Any]:
        """The offset, key and value of each committed record, from both tiers."""
        bootstrap = ",".join(self._site.addresses("kafka"))
        messages = consume(bootstrap, topic, partition, access=self._site.login)
        records = [(one.offset(), one.key(), one.value()) for one in messages]
        self._checksums[topic, partition] = zlib.crc32(repr(records).encode())
        return records

    def _assert_copied(self, partition: int, inputs: list[Any]) -> None:
        topic = self.topics["copies"]
        wait_until(
            lambda: self._site.end_offset(topic, partition) >= len(inputs),
            f"{len(inputs)} records in {topic}-{partition}",
        )
        expected = [(key, value + SUFFIX.encode()) for _, key, value in inputs]
        assert [one[1:] for one in self._read(topic, partition)] == expected

    def _assert_mirrored(self, topic: str, partition: int, records: list[Any]) -> None:
        bootstrap = self._site.centre.bootstrap
        with Connection(bootstrap) as centre:
            wait_until(
                lambda: centre.offset(topic, partition, LATEST) >= len(records),
                f"{len(records)} records of {topic}-{partition} at the centre",
            )
        arrived = [
            (source_position(dict(one.headers())["_o"])[1], one.key(), one.value())
            for one in consume(bootstrap, topic, partition, committed=False)
        ]
        assert arrived == records, f"{topic}-{partition} differs at the centre"


def _local_start(client: Client, topic: str, partition: int) -> int:
    wanted = {"partition_index": partition, "current_leader_epoch": -1, "timestamp": EARLIEST_LOCAL}
    topics = [{"name": topic, "partitions": [wanted]}]
    client.call(
        (topic, partition),
        "ListOffsets",
        9,
        lambda response: response.topics[0].partitions[0].error_code,
        replica_id=-1,
        isolation_level=0,
        topics=topics,
    )
    return int(client.response.topics[0].partitions[0].offset)
