"""Each site setting changes and changes back, while sensors write and nodes are killed."""

import contextlib
import hashlib
import json
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from life import destinations
from life.clients import RETRIABLE, Cursor, Sensors
from life.deck import event
from life.plant import ALARMS, BRIDGE, COPIES, METERS, MIRROR, TOPICS, places
from support import PATIENCE_SECONDS, run_sluice
from support.broker_process import free_port
from support.secure import secret_file, table
from support.site_settings import reload
from support.timeline import MINUTE
from support.transforms import module

RULES = ("mqtt.rules", "mqtt.publish.rules")
OF_MIRROR, OF_BRIDGE = ("mirror", MIRROR), ("mqtt.bridge", BRIDGE)
OF_TRANSFORM = ("transform", COPIES[METERS])


class Variant(NamedTuple):
    """Other values for some keys of a table, or without a table of the rules. None unsets one."""

    table: tuple[str, str] | None
    keys: dict
    # Whether the table's usual destination may get nothing meanwhile.
    blocks: bool = False


def prefixed(prefix, keys):
    return {f"{prefix}.{key}": value for key, value in keys.items()}


def variants(files):
    """By name. Those with a login or TLS lead to a closed port, as a mistake would."""
    closed = f"127.0.0.1:{free_port()}"
    login = {"username": "plant", "password.file": f"{files}/password"}
    proxy = prefixed("proxy", login | {"url": f"http://{closed}"})
    tls = {
        "ssl.ca.location": f"{files}/ca.pem",
        "ssl.certificate.location": f"{files}/gateway.pem",
        "ssl.key.location": f"{files}/gateway.key",
        "ssl.server.name": "localhost",
    }
    secured = {"bootstrap": closed, "security.protocol": "SASL_SSL"} | tls
    bearer = secured | {"sasl.mechanism": "OAUTHBEARER"}
    oauth = {"token.endpoint.url": f"https://{closed}/token", "scope": "s", "extensions": "a=b"}
    oauth |= {"client.id": "plant", "client.secret.file": login["password.file"]} | tls
    registry = {"url": f"https://{closed}", "topics": ["none"]} | login | tls
    downlink = {"topics": ["orders"], "target": "in.{topic}", "start": "latest"}
    downlink |= {"metadata.max.age.ms": 1000, "fetch.max.wait.ms": 500}
    tuning = {"compression": "lz4", "batch.bytes": 4096, "linger.ms": 1, "create.topics": False}
    tuning |= {"rate.bytes.per.second": "50M", "month.bytes.max": "900G", "when.full": "reject"}
    tuning |= {"keep.after.mirrored.ms": 60_000, "status.interval": 60, "status.topic": "fleet"}
    forward = {"retain": False, "message.max.bytes": "1M", "in.flight.max": 7, "keep.ms": 60_000}
    forward |= {"rate.messages.per.second": 9000, "rate.bytes.per.second": "9M"}
    forward |= {"properties": False, "time.property": "time", "start": "latest"}
    tuning |= {"unredacted": list(TOPICS), "headers": "text", "start": "latest"}
    tuning |= {"unchecked.topics": list(TOPICS), "local.topics": ["scratch"]}
    session = {"client.id": "other", "keep.alive.seconds": 20, "protocol.version": "3.1.1"}
    session |= {"unredacted": list(TOPICS)}
    remote = {"address": f"mqtts://{closed}", "ssl.alpn": "mqtt", "filters": ["in/#"]}
    remote |= {"topic.prefix": "cloud/", "will.topic": "state", "will.retain": False}
    remote |= {"topic.strip": "in/"}
    # Not a redaction, which could not be changed back without the key `unredacted`.
    inline = {"output.topics": None, "builtin": "filter", "var.FIELDS": None}
    inline |= {"var.WHERE": "absent > 0", "var.MISSING": "pass", "var.NOT_JSON": "pass"}
    as_module = {"builtin": None, "file": f"{files}/identity.wasm", "timeout.ms": 5000}
    contents = Path(as_module["file"]).read_bytes() if files else b""
    stored = as_module | {"name": "s", "sha256": hashlib.sha256(contents).hexdigest()}
    return {
        "mirror tuning": Variant(OF_MIRROR, tuning),
        "downlink": Variant(OF_MIRROR, prefixed("downlink", downlink)),
        "registry": Variant(OF_MIRROR, prefixed("schemas", registry)),
        "topics": Variant(OF_MIRROR, {"topics": [ALARMS], "windows": ["03:00-03:01"]}, True),
        "target": Variant(OF_MIRROR, {"target": "other.{topic}"}, True),
        "site": Variant(OF_MIRROR, {"site": "annex", "target": "annex.{topic}"}, True),
        "partitions": Variant(OF_MIRROR, {"partitions": "key", "target": "keyed.{topic}"}, True),
        "mirror name": Variant(OF_MIRROR, {"name": "renamed", "target": "new.{topic}"}, True),
        # A rekey that has reached the centre cannot be changed back.
        "rekey": Variant(
            OF_MIRROR, {"bootstrap": closed, "partitions": "key", "rekey": True}, True
        ),
        "centre": Variant(
            OF_MIRROR, secured | proxy | prefixed("sasl", login | {"mechanism": "PLAIN"}), True
        ),
        "oauth": Variant(OF_MIRROR, bearer | prefixed("sasl.oauthbearer", oauth), True),
        "token": Variant(OF_MIRROR, bearer | {"sasl.oauthbearer.token.file": f"{files}/t"}, True),
        "bridge tuning": Variant(OF_BRIDGE, prefixed("forward", forward | {"when.full": "reject"})),
        "bridge session": Variant(OF_BRIDGE, session | login | {"forward.prefix": "site/"}),
        "bridge filters": Variant(OF_BRIDGE, {"forward": [f"plant/{ALARMS}"]}, True),
        "bridge name": Variant(OF_BRIDGE, {"name": "renamed"}),
        "remote broker": Variant(OF_BRIDGE, remote | proxy | tls, True),
        "variables": Variant(OF_TRANSFORM, {"var.FIELDS": "number,absent", "memory": "3M"}),
        "on ingest": Variant(OF_TRANSFORM, inline | {"on": "ingest", "input.topic": ALARMS}, True),
        "on mirror": Variant(OF_TRANSFORM, inline | {"on": "mirror", "mirror": MIRROR}, True),
        "module": Variant(OF_TRANSFORM, inline | as_module | {"name": "m", "on": "ingest"}, True),
        "stored module": Variant(OF_TRANSFORM, inline | stored | {"on": "ingest"}, True),
        "rules": Variant(None, {"mqtt.rules": f"plant/{ALARMS}/# -> {ALARMS}"}),
        "publish rules": Variant(
            None, {"mqtt.publish.rules": "meters -> plant/meters qos=1; history -> plant/history"}
        ),
    }


def record_target(life, keys):
    """A mirror keeps nothing for a target that it has left, and lists that when it returns."""
    if "target" not in keys:
        return
    if keys["target"] in life.earlier_targets:
        for place in places():
            life.books.permit("retention", "mirror", *place, range(life.start(*place)))
    life.earlier_targets.add(keys["target"])


class Detour(destinations.Destination):
    """Other topics at the centre, which must get each new reading once and in order."""

    def __init__(self, life, target):
        super().__init__(life.plant, life.books, "mirror", target, TOPICS)
        self._cursors = [Cursor(target.format(topic=topic), index) for topic, index in places()]
        self._first = life.books.next_number

    def read(self):
        for cursor in self._cursors:
            for record in cursor.read([self.plant.centre]):
                if json.loads(record.value)["number"] >= self._first:
                    self.take(record.value)

    def check(self):
        self.read()
        missing = {one.number for one in self.books.select(TOPICS, self._first)} - self.present
        assert not missing, f"{self} lacks {len(missing)} readings"


@contextlib.contextmanager
def load(life):
    """Sensors write without a pause, whether or not the nodes run."""
    is_over = threading.Event()

    def retry(attempt, _what):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            with contextlib.suppress(*RETRIABLE):
                return attempt()
            time.sleep(0.1)
        return attempt()

    def write():
        sensors = Sensors(life.plant, life.books, retry)
        while not is_over.wait(0.02):
            for place in places():
                sensors.write(*place)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            is_over.set()
        writing.result()


def site_file(plant):
    rules = "".join(f'"{key}" = {json.dumps(plant.settings[key])}\n' for key in RULES)
    tables = plant.tables.items()
    return rules + "".join(table(kind, {"name": name} | keys) for (kind, name), keys in tables)


def put_in_force(life, chance, is_applied):
    """A node may be killed during the first attempt. The owner then tries again."""
    plant, body = life.plant, json.dumps({"text": site_file(life.plant), "force": True}).encode()
    via, victim = chance.choice(plant.living()), chance.choice(plant.living())

    def apply():
        status, text = via.admin("POST", "/site/apply", body)
        assert status == 200, text
        assert not json.loads(text)["unconfirmed"], text

    with load(life), ThreadPoolExecutor(1) as pool:
        time.sleep(chance.uniform(0.1, 0.3))
        if is_applied:
            pool.submit(apply)
        else:
            for node in plant.living():
                plant.configure(node)
                node.process.send_signal(signal.SIGHUP)
        time.sleep(0.5 * chance.random() ** 3)
        if chance.random() < 0.6:
            life.log(f"  {victim} is killed")
            victim.kill()
            # With the files that it had.
            victim.spawn()
            life.retry(lambda: victim.admin_json("/config"), f"the start of {victim}")
        if is_applied:
            life.retry(apply, "`sluice site apply`")
        else:
            for node in plant.living():
                assert reload(node) is None


def make_files(plant):
    files = plant.directory / "site-files"
    if not files.exists():
        run_sluice("tls", "init", files)
        secret_file(files / "password", "password")
        (files / "identity.wasm").write_bytes(module("identity").read_bytes())
    return files


def change_and_change_back(life, chance, name):
    plant, is_applied = life.plant, chance.random() < 0.5
    variant = variants(make_files(plant))[name]
    life.log(f"  {name}, by {'apply' if is_applied else 'SIGHUP'}")
    usual = plant.settings, plant.tables
    if variant.table:
        keys = plant.tables[variant.table] | variant.keys
        keys = {key: value for key, value in keys.items() if value is not None}
        plant.tables = plant.tables | {variant.table: keys}
    else:
        plant.settings = plant.settings | variant.keys
    reader = {OF_MIRROR: life.centre, OF_BRIDGE: life.cloud}.get(variant.table, life.outputs[0])
    # Records that are spread by their keys have no order across partitions.
    is_detour = "target" in variant.keys and "partitions" not in variant.keys
    detour = Detour(life, variant.keys["target"]) if is_detour else None
    with life.blocked(reader, TOPICS if variant.blocks else (), is_reported=False):
        put_in_force(life, chance, is_applied)
        record_target(life, variant.keys)
        life.step()
        if detour:
            life.retry(detour.check, "the new target", "unaccounted")
    plant.settings, plant.tables = usual
    put_in_force(life, chance, is_applied)
    if is_applied:
        life.retry(lambda: plant.cli("site", "rollback", "--to-files"), "the return to the files")
    if "mqtt.rules" in variant.keys:
        # The usual rule is narrower, and the mirror does not forward the catch-all topic.
        life.retry(lambda: plant.cli("site", "accept"), "`sluice site accept`")
    life.pass_time(5 * MINUTE)
    life.step()
    if variant.keys.get("name") == "renamed":
        life.permit("forgotten", [reader], life.ends())
        life.follow_advice(r"\w+ forget renamed")


@event(alone=True)
def live_changes(life, chance):
    for name in chance.sample(sorted(variants("")), 3):
        change_and_change_back(life, chance, name)
