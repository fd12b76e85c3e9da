"""The centre's registry gives its ids to other schemas, hides them, or is one of two."""

import contextlib
import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from time import sleep

import pytest
import two_registries

from support import Broker, wait_until
from support.kafka import Connection
from support.registry import avro, batch_of, id_of, listen, serialised
from support.timeline import HOUR, Timeline

DOWNLINK = 'topics = []\ndownlink.topics = ["{}"]\ndownlink.fetch.max.wait.ms = 200\n'


class Counting(HTTPServer):
    """A registry whose ids are the places in `fields`, from 1. A schema has one field."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.fields, self.requests = [], 0
        self.hides = self.rewrites = self.is_down = False
        self.latency, self.throttled, self.padding = 0, (), 0

    def respond(self, path, body):
        self.requests += 1
        sleep(self.latency)
        if self.requests in self.throttled:
            return 429, {}
        if self.is_down:
            return 503, {}
        if body:
            field = json.loads(json.loads(body)["schema"])["fields"][0]["name"]
            if path.endswith("/versions") and field not in self.fields:
                self.fields.append(field)
            if field in self.fields:
                return 200, {"id": self.fields.index(field) + 1, "version": 1}
        elif field := dict(enumerate(self.fields, 1)).get(int(path.rsplit("/", 1)[1])):
            return 200, avro(field, name="Rewritten" if self.rewrites else "Reading")
        elif self.hides:
            return 403, {"error_code": 40301, "message": "denied"}
        return 404, {"error_code": 40403, "message": "not found"}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, response = self.server.respond(self.path, body)
        data = json.dumps(response).encode() + b" " * self.server.padding
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def do_POST(self):
        self.do_GET()


@pytest.fixture
def remote():
    with Counting() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def gateway_of(centre, remote, directory, keys=""):
    address = f"127.0.0.1:{remote.server_port}"
    tables = centre.mirror(keys).replace(centre.relays[1].bootstrap, address)
    gateway = Broker(directory / "gateway", tables=tables)
    gateway.registry = listen(gateway)
    return gateway


def write(broker, topic, schema_id, key=None):
    with Connection(broker.bootstrap) as kafka:
        return kafka.produce(topic, 0, batch_of(serialised(schema_id, 1), key=key)) + 1


def fields(gateway, topic):
    """The field of each record, as the gateway decodes it."""
    read = ["consume", topic, "-e", "--decode", "--registry", gateway.registry.url, "-f", "%v\n"]
    lines = gateway.cli(*read, check=False).stdout.splitlines()
    return [next(iter(json.loads(line))) for line in lines]


def command(centre, gateway, topic, key=None):
    """Sends a record with id 1, and returns the field that it has at the gateway."""
    count = write(centre, topic, 1, key)
    return wait_until(lambda: fields(gateway, topic)[count - 1 :], "the command")[0]


def lost_topics(gateway):
    rows = gateway.admin_json("/losses")["losses"]
    return sorted(row["topic"] for row in rows if row["cause"] == "schema_lost")


@pytest.mark.parametrize("change", ["swapped", "deleted", "hidden", "rewritten"])
def test_a_false_mapping_is_found_and_listed_while_the_newest_holds(
    centre, remote, tmp_path, change
):
    remote.hides, remote.rewrites = change == "hidden", change == "rewritten"
    timeline = Timeline(tmp_path)
    with gateway_of(centre, remote, tmp_path) as gateway:
        gateway.stop()
        gateway.start(variables=timeline.environment())
        ids = {name: gateway.registry.register(f"{name}-value", avro(name)) for name in "abc"}
        gateway.cli("topic", "create", *ids)

        def forward_after(time):
            timeline.skip(time)
            for name, local in ids.items():
                copy = centre.records(f"plant.{name}", write(gateway, name, local))[-1]
                assert remote.fields[id_of(copy.value) - 1] == name

        forward_after(HOUR)
        remote.requests = 0
        forward_after(HOUR // 3)
        # One check for each record, and two at the interval.
        assert remote.requests <= (10 if remote.rewrites else 5) and not lost_topics(gateway)
        remote.fields = ["b", "a", "c"] if change == "swapped" else [None, "b", "c"]
        forward_after(HOUR)
        gateway.kill()
        gateway.start(variables=timeline.environment())
        assert lost_topics(gateway) == (["a", "b"] if change == "swapped" else ["a"])
        assert "schema_lost" in gateway.status_text()
        if change == "deleted":
            forward_after(8 * 24 * HOUR)
            wait_until(lambda: "schema_lost" not in gateway.status_text(), "the warning's end")
            remote.fields[-1] = None
            forward_after(HOUR)
            wait_until(lambda: "schema_lost" in gateway.status_text(), "the second warning")


@pytest.mark.parametrize("fault", ["queued", "slow", "throttled"])
def test_a_difficult_check_keeps_no_false_mapping(centre, remote, tmp_path, fault):
    names = "abcdefghijkl" if fault == "queued" else "a"
    remote.latency, timeline = 6 if fault == "slow" else 0, Timeline(tmp_path)
    gateway = gateway_of(centre, remote, tmp_path)
    gateway.settings["shards"] = 1
    with gateway:
        gateway.stop()
        gateway.start(variables=timeline.environment())
        ids = {name: gateway.registry.register(f"{name}-value", avro(name)) for name in names}
        gateway.cli("topic", "create", *ids)

        def forward():
            counts = {name: write(gateway, name, local) for name, local in ids.items()}
            copies = [centre.records(f"plant.{name}", counts[name])[-1] for name in names]
            return "".join(remote.fields[id_of(copy.value) - 1] for copy in copies)

        assert forward() == names
        remote.fields, remote.requests = list(names.upper()), 0
        if fault == "queued":
            remote.latency = 0.6
        elif fault == "throttled":
            # The first two requests find that the mapping is false.
            remote.throttled = (3, 4)
        timeline.skip(HOUR)
        assert forward() == names


def test_checks_of_a_content_id_that_keep_failing_give_a_warning(centre, tmp_path):
    timeline = Timeline(tmp_path)
    with two_registries.gateway_of(centre, tmp_path) as gateway:
        gateway.stop()
        gateway.start(variables=timeline.environment())
        local = gateway.registry.register("a-value", avro("a"))
        gateway.cli("topic", "create", "a")
        for failures in range(10):
            timeline.skip(HOUR // 3)
            centre.records("plant.a", write(gateway, "a", local))
            assert failures > 3 or "cannot check" not in gateway.status_text()
            centre.relays[1].cut()
        wait_until(lambda: "cannot check" in gateway.status_text(), "the warning", 20)


@pytest.mark.parametrize("is_down", [False, True])
def test_the_first_record_after_the_registry_was_emptied_has_a_true_id(
    centre, remote, tmp_path, is_down
):
    with gateway_of(centre, remote, tmp_path) as gateway:
        local = gateway.registry.register("a-value", avro("a"))
        gateway.cli("topic", "create", "a")
        assert id_of(centre.records("plant.a", write(gateway, "a", local))[-1].value) == 1
        remote.fields, remote.is_down = ["invoice"], is_down
        count = write(gateway, "a", local)
        if is_down:
            wait_until(lambda: "holds records" in gateway.status_text(), "the warning")
            assert len(centre.records("plant.a", 1)) == 1
            remote.is_down = False
        assert remote.fields[id_of(centre.records("plant.a", count)[-1].value) - 1] == "a"


def test_commands_keep_their_schemas_when_the_centre_gives_their_id_to_others(
    centre, remote, tmp_path
):
    remote.fields = ["open"]
    centre.cli("topic", "create", "valve")
    with gateway_of(centre, remote, tmp_path, DOWNLINK.format("valve")) as gateway:
        assert command(centre, gateway, "valve") == "open"
        remote.is_down, remote.fields = True, ["close"]
        gateway.stop()
        gateway.start()
        write(centre, "valve", 1)
        wait_until(lambda: "holds records" in gateway.status_text(), "the warning")
        assert fields(gateway, "valve") == ["open"]
        remote.is_down = False
        assert command(centre, gateway, "valve") == "close"
        # The next start finds its position in a record with an alias.
        gateway.kill()
        remote.fields = ["flush"]
        gateway.start()
        assert command(centre, gateway, "valve") == "flush"
        assert fields(gateway, "valve") == ["open", "close", "close", "flush"]
        assert gateway.admin_json("/mirrors")["mirrors"][0]["downlink"]["gaps"] == 0
        assert not lost_topics(gateway)


@pytest.mark.parametrize("cap", ["", 'month.bytes.max = "20G"\n'])
def test_readings_wait_for_a_check_once_the_allowance_is_spent(centre, remote, tmp_path, cap):
    remote.padding = 100_000 if not cap else 0
    with gateway_of(centre, remote, tmp_path, cap) as gateway:
        local = gateway.registry.register("a-value", avro("a"))
        gateway.cli("topic", "create", "a")
        for _ in range(5):
            centre.records("plant.a", write(gateway, "a", local))
        remote.fields, remote.requests = ["invoice"], 0
        for _ in range(100):
            count = write(gateway, "a", local)
            sleep(0.05)
        copies = centre.records("plant.a", count)[5:]
        assert [remote.fields[id_of(copy.value) - 1] for copy in copies] == ["a"] * 100
        assert remote.requests < 30


def test_waiting_partitions_share_a_check_and_delay_no_other_topic(centre, remote, tmp_path):
    names, timeline = "abcdefghijkl", Timeline(tmp_path)
    gateway = gateway_of(centre, remote, tmp_path, 'month.bytes.max = "20M"\n')
    gateway.settings["shards"] = 1
    with gateway:
        gateway.stop()
        gateway.start(variables=timeline.environment())
        gateway.cli("topic", "create", "text", *names)
        for name in names:
            local = gateway.registry.register(f"{name}-value", avro("a"))
            centre.records(f"plant.{name}", write(gateway, name, local))
        remote.requests = 0
        for name in names:
            write(gateway, name, local)
        gateway.cli("produce", "text", stdin="alarm\n")
        centre.records("plant.text", 1)
        assert all(len(centre.records(f"plant.{name}", 1)) == 1 for name in names)
        timeline.skip(HOUR // 3)
        for name in names:
            centre.records(f"plant.{name}", 2)
        assert 1 <= remote.requests <= 3


@pytest.mark.parametrize("cap", ["", 'month.bytes.max = "1G"\n'])
def test_each_command_is_checked_before_it_is_stored(centre, remote, tmp_path, cap):
    centre.cli("topic", "create", "valve")
    with gateway_of(centre, remote, tmp_path, cap + DOWNLINK.format("valve")) as gateway:
        for field in ["open", "close", "flush"]:
            remote.fields = [field]
            assert command(centre, gateway, "valve") == field
        assert not lost_topics(gateway)


def test_a_numeric_key_whose_id_is_denied_holds_no_command(centre, remote, tmp_path):
    remote.fields, remote.hides = ["open"], True
    centre.cli("topic", "create", "valve")
    with gateway_of(centre, remote, tmp_path, DOWNLINK.format("valve")) as gateway:
        assert command(centre, gateway, "valve", (40_000_000).to_bytes(8, "big")) == "open"


@contextlib.contextmanager
def two_centres(centre, remote, directory, keys=DOWNLINK):
    """A gateway that has a command with the first centre's id 1, and the second centre."""
    remote.fields = ["open"]
    centre.cli("topic", "create", "valve")
    gateway = gateway_of(centre, remote, directory, keys.format("valve"))
    with two_registries.Centre(directory / "vendor") as vendor:
        vendor.cli("topic", "create", "prices")
        gateway.tables += vendor.mirror(keys.format("prices")).replace('"hq"', '"vendor"')
        with gateway:
            assert command(centre, gateway, "valve") == "open"
            yield gateway, vendor


@pytest.mark.default
def test_the_same_id_of_two_centres_names_the_schema_of_each(centre, remote, tmp_path):
    # This number begins like id 1, and the rest even fits that schema.
    number = bytes([0, 0, 0, 0, 1, 0x80, 0x80, 1])
    with two_centres(centre, remote, tmp_path) as (gateway, vendor):
        vendor.registry.adopt("prices-value", avro("euro"), 1)
        assert command(vendor, gateway, "prices", key=number) == "euro"
        assert command(centre, gateway, "valve") == "open"
        with Connection(gateway.bootstrap) as kafka:
            assert kafka.read("prices")[0].key == number


def test_a_copied_command_gets_the_id_that_each_centre_has_for_its_schema(centre, remote, tmp_path):
    keys = DOWNLINK.replace("topics = []", 'topics = ["copy"]')
    number = bytes([0, 0, 0, 0, 1, 0x80, 0x80, 1])
    with two_centres(centre, remote, tmp_path, keys) as (gateway, vendor):
        vendor.registry.adopt("prices-value", avro("euro"), 1)
        assert command(vendor, gateway, "prices") == "euro"
        gateway.cli("topic", "create", "copy")
        with Connection(gateway.bootstrap) as kafka:
            ids = [id_of(kafka.read(topic)[0].value) for topic in ["valve", "prices"]]
        for schema_id in ids:
            write(gateway, "copy", schema_id, key=number)
        copies = centre.records("plant.copy", 2)
        assert [remote.fields[id_of(copy.value) - 1] for copy in copies] == ["open", "euro"]
        assert [copy.key for copy in copies + vendor.records("plant.copy", 2)] == [number] * 4
        assert fields(vendor, "plant.copy") == ["open", "euro"]


def test_a_record_waits_if_another_centre_could_take_its_unknown_id(centre, remote, tmp_path):
    with two_centres(centre, remote, tmp_path) as (gateway, vendor):
        write(vendor, "prices", 2)
        wait_until(lambda: "holds records" in gateway.status_text(), "the warning")
        remote.fields.append("close")
        write(centre, "valve", 2)
        wait_until(lambda: fields(gateway, "valve") == ["open", "close"], "the command")
        vendor.registry.adopt("prices-value", avro("euro"), 2)
        assert wait_until(lambda: fields(gateway, "prices"), "the record") == ["euro"]


def test_a_record_waits_if_only_another_centre_has_its_id(centre, remote, tmp_path):
    with two_centres(centre, remote, tmp_path) as (gateway, vendor):
        write(vendor, "prices", 1)
        wait_until(lambda: "holds records" in gateway.status_text(), "the warning")
        assert fields(gateway, "prices") == []
        vendor.registry.adopt("prices-value", avro("euro"), 1)
        assert wait_until(lambda: fields(gateway, "prices"), "the record") == ["euro"]


def test_partitions_that_wait_for_the_registry_hold_up_no_other_topic(centre, remote, tmp_path):
    remote.fields, remote.is_down = ["open"], True
    waiting = ["valve-1", "valve-2", "valve-3"]
    centre.cli("topic", "create", *waiting, "valve-text")
    for topic in waiting:
        write(centre, topic, 1)
    with gateway_of(centre, remote, tmp_path, DOWNLINK.format("valve*")) as gateway:
        wait_until(lambda: "HTTP 503" in gateway.admin("GET", "/mirrors")[1], "the reason")
        centre.cli("produce", "valve-text", stdin="stop\n")
        read = ["consume", "valve-text", "-e", "-f", "%v"]
        wait_until(lambda: gateway.cli(*read, check=False).stdout == "stop", "the plain command")
        remote.is_down = False
        wait_until(lambda: all(fields(gateway, one) == ["open"] for one in waiting), "the others")
