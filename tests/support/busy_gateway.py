"""A gateway with every service in use, and what must hold for it after any single damage."""

import contextlib
import json
import shutil
import subprocess

from support import Broker, free_port, http_ingest, page, registry, transactions, wait_until
from support.forwarding import LimitedBroker, bridge_table, forwarding
from support.kafka import Connection
from support.mqtt_client import PUBCOMP, PUBREC, Client
from support.producers import produce, publish
from support.secure import PASSWORD, SecureConnection, table
from support.transactions import Transactor
from support.transforms import deploy, deploy_builtin, read, read_until, texts

SECRET = "078-05-1120"


def reading(name):
    return json.dumps({"name": name, "ssn": SECRET})


def names(values):
    return [json.loads(value)["name"] for value in values]


def copy(source, target):
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


class BusyGateway(contextlib.ExitStack):
    """Its centre and the bridge's broker are never damaged."""

    OLD = ("old-0", "old-1", "waiting-0", "waiting-1", "waiting-2")

    def __init__(self, directory):
        super().__init__()
        self.centre, self.gateway = Broker(directory / "centre"), Broker(directory / "gateway")
        self.cloud = self.enter_context(LimitedBroker())
        self.registry = registry.listen(self.gateway)
        self.http = http_ingest.listen(self.gateway)
        self.secured = f"127.0.0.1:{free_port()}"
        mirror = {
            "name": "hq",
            "site": "Köln",
            "bootstrap": self.centre.bootstrap,
            "topics": ["mqtt", "orders"],
            "linger.ms": 0,
            "downlink.topics": ["commands"],
        }
        listener = {"name": "apps", "protocol": "kafka", "listen": self.secured}
        self.gateway.tables = (
            table("mirror", mirror)
            + table("listener", listener | {"authentication": "sasl"})
            + bridge_table(self.cloud.port, unredacted=["mqtt"])
        )

    def start(self):
        self.enter_context(self.centre)
        self.enter_context(self.gateway)

    def fill(self):
        """Leaves the centre stopped, and a backlog."""
        gateway = self.gateway
        self.enter_context(self.centre)
        self.centre.cli("topic", "create", "commands", "--partitions", 1)
        produce(self.centre, "commands", ["first"])
        self.enter_context(gateway)
        for topic in ("mqtt", "people", "orders"):
            gateway.cli("topic", "create", topic, "--partitions", 1)
        gateway.cli("topic", "create", "meters", "-c", "confluent.value.schema.validation=true")
        self.registry.register("meters-value", registry.avro("a"))
        deploy(gateway, "on-ingest", "redact", "-i people --on ingest")
        redaction = "-i mqtt --var FIELDS=ssn"
        deploy_builtin(gateway, "on-mirror", "redact", f"{redaction} --on mirror --mirror hq")
        deploy_builtin(gateway, "on-topic", "redact", f"{redaction} -o clean")
        self._fill_mqtt()
        self._fill_transactions()
        self.publish(*self.OLD[:2])
        self.wait_for(self.centre, "mqtt", "old-1")
        read_until(gateway, "commands", "first")
        self.centre.stop()
        self.cloud.is_up = False
        self.publish(*self.OLD[2:])
        for user in ("stays", "dismissed"):
            gateway.cli("user", "create", user, stdin=PASSWORD + "\n")
        # The last change of the catalog.
        gateway.cli("user", "delete", "dismissed")
        wait_until(lambda: read(gateway, "__sluice_audit"), "the audit trail")

    def _fill_mqtt(self):
        watcher = Client(self.gateway.mqtt_port, "watcher", clean=False)
        watcher.subscribe(1, ("plant/#", 1))
        watcher.disconnect()
        publish(self.gateway.mqtt_port, [("state", reading("retained").encode())], retain=True)
        self._publish_exactly_once("exact-old")

    def _publish_exactly_once(self, name):
        will = ("gone", reading("will"), 0, False)
        client = Client(self.gateway.mqtt_port, "meter", clean=False, will=will)
        client.publish("exact", reading(name), 2, 7)
        client.expect(PUBREC, 7)
        client.release(7)
        client.expect(PUBCOMP, 7)
        client.disconnect()

    def _fill_transactions(self):
        # In version 1 all three have the same epoch, so only their markers tell them apart.
        with Transactor(self.gateway.bootstrap, "till", version=1) as till:
            till.write("orders", ["aborted"])
            assert till.send_offset("billing", "people", 666) == 0
            till.abort()
            till.write("orders", ["committed"])
            assert till.send_offset("billing", "orders", 1) == 0
            till.commit()
            till.write("orders", ["open"])

    def publish(self, *wanted):
        for name in wanted:
            publish(self.gateway.mqtt_port, [("plant/a", reading(name).encode())])

    def wait_for(self, broker, topic, name):
        wait_until(lambda: name in names(texts(read(broker, topic))), f"{name} in {topic}")

    def check(self, *, has_readings=True, has_session=True):
        self._publish_exactly_once("exact-new")
        self.publish("new")
        stored = names(texts(read(self.gateway, "mqtt")))
        assert {"exact-new", "new"} <= set(stored)
        assert not has_readings or set(self.OLD) <= set(stored)
        self._check_forwarding(set(stored))
        self._check_readers(stored, has_session)
        self._check_rules()
        self._check_transactions()
        metrics = self.gateway.metrics()
        assert metrics.total("sluice_state_partitions_unavailable") == 0
        assert metrics.total("sluice_partitions_stopped") == 0

    def _check_forwarding(self, stored):
        self.wait_for(self.centre, "mqtt", "new")
        values = texts(read(self.centre, "mqtt"))
        arrived = names(values)
        assert stored <= set(arrived) and SECRET not in "".join(values)
        (mirror,) = self.gateway.admin_json("/mirrors")["mirrors"]
        assert len(set(self.OLD) - set(arrived)) <= mirror["missing_records"], mirror
        assert len(set(arrived)) == len(arrived) or mirror["possible_duplicate_batches"], mirror
        wait_until(lambda: "new" in names(self.cloud.first_copies()), "the bridge")
        absent = set(self.OLD[2:]) - set(names(self.cloud.first_copies()))
        assert not absent & stored
        wait_until(lambda: len(absent) <= forwarding(self.gateway)["missing_records"], "its count")
        produce(self.centre, "commands", ["second"])
        read_until(self.gateway, "commands", "second")

    def _check_readers(self, stored, has_session):
        gateway = self.gateway
        self.wait_for(gateway, "clean", "new")
        consumed = gateway.cli("consume", "mqtt", "--offset", ":end").stdout
        assert consumed.count(SECRET) == len(stored)
        records = http_ingest.Http(self.http).get("/topics/mqtt/partitions/0/records?offset=0")
        assert records.status == 200 and records.json
        assert "exact-new" in page.get(gateway, "/ui/records", topic="mqtt").text
        watcher = Client(gateway.mqtt_port, "watcher", clean=False)
        assert watcher.code == 0
        if has_session:
            expected = [one for one in stored if one in (*self.OLD, "new")]
            assert names(watcher.message()[1] for _ in expected) == expected
        watcher.close()
        publish(gateway.mqtt_port, [("state", reading("again").encode())], retain=True)
        late = Client(gateway.mqtt_port, "late")
        late.subscribe(1, ("state", 0))
        assert names([late.message()[1]]) == ["again"]

    def _check_rules(self):
        gateway = self.gateway
        for user, is_admitted in (("stays", True), ("dismissed", False)):
            with SecureConnection(self.secured) as kafka:
                assert (kafka.scram(user, PASSWORD) == 0) == is_admitted
        gateway.cli("user", "create", "newcomer", stdin=PASSWORD + "\n")
        wait_until(lambda: "newcomer" in "".join(texts(read(gateway, "__sluice_audit"))), "audit")
        gateway.cli("produce", "people", stdin=reading("person") + "\n")
        assert json.loads(read(gateway, "people")[-1].value) == {"name": "person", "ssn": None}
        schema_id = self.registry.ask("GET", "/subjects/meters-value/versions/1")["id"]
        with Connection(gateway.bootstrap) as kafka:
            kafka.produce("meters", 0, registry.batch_of(registry.serialised(schema_id, 1)))

    def _check_transactions(self):
        with Transactor(self.gateway.bootstrap, "till", version=1) as till:
            till.write("orders", ["next"])
            assert till.send_offset("billing", "orders", 2) == 0
            till.commit()
            till.wait_until_stable("orders")
            assert till.stable_offset("billing", "orders") == 2
            assert till.stable_offset("billing", "people") == -1
        local = transactions.values(self.gateway.bootstrap, "orders")
        assert local in (["committed", "next"], ["next"])
        assert set(read_until(self.centre, "orders", "next")) <= {"committed", "next"}
