"""A new, restored or returning gateway sends its records under the settings of its site."""

import json
import shutil

import pytest

from support import Broker, free_port, run_sluice, wait_until
from support.forwarding import LimitedBroker, bridge_table
from support.hosted_centre import HostedCentre
from support.kafka_cluster import KafkaCluster
from support.orders import Operator
from support.producers import publish
from support.relay import Relay
from support.rules import findings
from support.s3 import Bucket
from support.secure import table
from support.site_settings import apply
from support.transforms import module, read, texts

SITE = "plant-7"
TARGET = f"{SITE}.raw"
TOPIC = f"{SITE}.sluice-orders"
ORIGINAL = '{"who":"ada"}'
REDACTED = '{"who":null}'
HIDE = {"name": "hide", "builtin": "redact", "var.FIELDS": "who", "input.topic": "raw"}
ON_MIRROR = table("transform", HIDE | {"on": "mirror", "mirror": "hq"})
ON_INGEST = table("transform", HIDE | {"on": "ingest"})
RARELY = {"fleet.interval": "1h"}


@pytest.fixture
def operator(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield Operator(tmp_path, centre)


def store(gateway, *values):
    gateway.cli("produce", "raw", stdin="".join(value + "\n" for value in values))


def arrived(centre, count, topic=TARGET):
    wait_until(lambda: len(read(centre, topic)) >= count, f"{count} records in {topic}", 120)
    return texts(read(centre, topic))


def replace_card(gateway):
    gateway.kill()
    shutil.rmtree(gateway.data_dir)
    gateway.start()


def leave_order(operator, text):
    result = operator.run("apply", operator.write(SITE, text), "--timeout=0s", check=False)
    assert "the order stays at the centre" in result.stderr


def report_at(centre):
    results = [record for record in read(centre, TOPIC) if record.key == b"settings.result"]
    return results and json.loads(results[-1].value)["in_force"]


@pytest.mark.default
def test_a_new_card_runs_no_refused_order_even_after_compaction(operator):
    with operator.gateway(SITE) as gateway:
        store(gateway, "{}")
        arrived(operator.centre, 1)
        assert operator.apply(SITE, operator.mirror(SITE) + ON_MIRROR)[0] == "applied"
        assert operator.apply(SITE, operator.mirror(SITE))[0] == "refused"
        gateway.kill()
        newest = {record.key: record.value for record in operator.records(SITE)}
        operator.centre.cli("topic", "delete", TOPIC)
        operator.centre.cli("topic", "create", TOPIC)
        for key, value in newest.items():
            operator.inject(SITE, key.decode(), value)
        replace_card(gateway)
        store(gateway, ORIGINAL)
        assert arrived(operator.centre, 2) == ["{}", REDACTED]


def test_a_new_card_gets_the_settings_of_a_retired_key_although_an_uplink_is_down(operator):
    with operator.gateway(SITE) as gateway:
        with Broker(operator.directory / "second") as second:
            other = operator.mirror(SITE, name="b", bootstrap=second.bootstrap, topics=["x"])
            assert operator.apply(SITE, operator.mirror(SITE) + other + ON_MIRROR)[0] == "applied"
        operator.run("get", "status", SITE, key=operator.spare)
        replace_card(gateway)
        store(gateway, ORIGINAL)
        assert arrived(operator.centre, 1) == [REDACTED]


@pytest.mark.parametrize("move", ["files", "order", "files-to-apache"])
def test_a_new_card_gets_its_settings_at_another_centre(operator, move):
    directory = operator.directory / "second"
    second = KafkaCluster(directory, 1) if "apache" in move else Broker(directory)
    with second, operator.gateway(SITE) as gateway:
        assert operator.apply(SITE, operator.mirror(SITE) + ON_MIRROR)[0] == "applied"
        gateway.tables = operator.mirror(SITE, bootstrap=second.bootstrap)
        if move == "order":
            assert operator.apply(SITE, gateway.tables + ON_MIRROR)[0] == "applied"
        else:
            gateway.stop()
            gateway.start()
        wait_until(lambda: report_at(second), "the order at the new centre")
        operator.centre.stop()
        replace_card(gateway)
        store(gateway, ORIGINAL)
        assert arrived(second, 1) == [REDACTED]


@pytest.mark.parametrize("cause", ["changed at the site", "not in fleet.keys"])
def test_a_new_card_that_cannot_learn_its_settings_holds_until_the_next_apply(operator, cause):
    ordered = operator.mirror(SITE) + ON_MIRROR
    key = operator.key
    operator.centre.cli("topic", "create", "sluice-fleet")
    with operator.gateway(SITE) as gateway:
        assert operator.apply(SITE, ordered)[0] == "applied"
        if cause == "changed at the site":
            apply(gateway, ordered.replace('"who"', '"who,where"'))
            wait_until(lambda: report_at(operator.centre)["local"]["changed"], "the report")
        else:
            gateway.settings["fleet.keys"] = operator.public_keys[1:]
            key = operator.spare
        replace_card(gateway)
        store(gateway, ORIGINAL)
        wait_until(lambda: cause in "".join(findings(gateway, "orders")), "the warning")
        wait_until(
            lambda: "lacks_settings" in "".join(texts(read(operator.centre, "sluice-fleet"))),
            "a status",
        )
        assert "held back" in operator.status()[0]["problem"]
        assert not read(operator.centre, TARGET)
        assert operator.apply(SITE, ordered, key=key)[0] == "applied"
        assert arrived(operator.centre, 1) == [REDACTED]


@pytest.mark.parametrize(
    "event", ["start", "restore", pytest.param("outage", marks=pytest.mark.default), "lost batch"]
)
def test_a_waiting_order_comes_before_the_backlog(operator, event):
    centre = operator.centre
    relay = Relay(centre.bootstrap)
    gateway = operator.gateway(SITE, bootstrap=relay.bootstrap, status_interval="off")
    gateway.settings |= RARELY
    backup = operator.directory / "backup"

    def advertise(address):
        centre.stop()
        centre.settings["kafka.advertise"] = address
        centre.start()

    advertise(relay.bootstrap)
    with gateway:
        store(gateway, "{}")
        arrived(centre, 1)
        if event == "lost batch":
            relay.arm("drop")
            store(gateway, ORIGINAL)
            wait_until(relay.seen.is_set, "the batch on the link")
        relay.cut()
        advertise(centre.bootstrap)
        leave_order(operator, gateway.tables + ON_MIRROR)
        store(gateway, ORIGINAL)
        if event in ("start", "restore"):
            gateway.stop()
        advertise(relay.bootstrap)
        relay.mend()
        if event == "restore":
            gateway.data_dir.rename(backup)
            gateway.start()
            wait_until(lambda: report_at(centre), "the result")
            gateway.stop()
            shutil.rmtree(gateway.data_dir)
            backup.rename(gateway.data_dir)
        if not gateway.is_running():
            gateway.start()
        count = 2 if event == "lost batch" else 1
        assert arrived(centre, 1 + count) == ["{}", *[REDACTED] * count]
    relay.close()


@pytest.mark.parametrize("old_card", ["dead", "running", "without an order"])
def test_an_expired_topic_is_no_proof_that_there_was_no_order(operator, old_card):
    centre = operator.centre
    centre.cli("topic", "create", TOPIC)
    with operator.gateway(SITE) as gateway:
        operator.run("get", "site", SITE)
        if old_card != "without an order":
            assert operator.apply(SITE, gateway.tables + ON_MIRROR)[0] == "applied"
        operator.run("get", "site", SITE)
        if old_card == "dead":
            gateway.kill()
        centre.cli("topic", "trim", TOPIC, "--offset=end")
        if old_card != "dead":
            wait_until(lambda: "in_force" in centre.cli("consume", TOPIC, "-e").stdout, "a report")
        replace_card(gateway)
        store(gateway, ORIGINAL)
        if old_card == "dead":
            wait_until(
                lambda: "lacks the order" in "".join(findings(gateway, "orders")), "the hold"
            )
            invalid = gateway.tables + ON_MIRROR.replace('"hq"', '"missing"')
            assert operator.apply(SITE, invalid)[0] == "refused"
            assert "held back" in operator.run("get", "status", SITE).stdout
            assert operator.apply(SITE, gateway.tables + ON_MIRROR)[0] == "applied"
        assert arrived(centre, 1) == [ORIGINAL if old_card == "without an order" else REDACTED]


@pytest.mark.parametrize("redaction", [ON_MIRROR, ON_INGEST], ids=["mirror", "ingest"])
def test_an_empty_card_refuses_a_waiting_order_that_ends_a_redaction(operator, redaction):
    with operator.gateway(SITE) as gateway:
        assert operator.apply(SITE, gateway.tables + redaction)[0] == "applied"
        gateway.kill()
        leave_order(operator, gateway.tables)
        replace_card(gateway)
        operator.run("get", "site", SITE)
        store(gateway, ORIGINAL)
        assert arrived(operator.centre, 1) == [REDACTED]


def test_a_restored_gateway_redacts_what_it_has_stored_before_it_had_the_order(operator):
    backup = operator.directory / "backup"
    with operator.gateway(SITE) as gateway:
        store(gateway, "{}")
        arrived(operator.centre, 1)
        gateway.stop()
        shutil.copytree(gateway.data_dir, backup)
        gateway.start()
        assert operator.apply(SITE, gateway.tables + ON_INGEST)[0] == "applied"
        gateway.stop()
        operator.centre.stop()
        shutil.rmtree(gateway.data_dir)
        backup.rename(gateway.data_dir)
        gateway.start()
        store(gateway, ORIGINAL)
        operator.centre.start()
        assert arrived(operator.centre, 2) == ["{}", REDACTED]


def test_a_bridge_waits_for_the_order_that_narrows_it(operator):
    with LimitedBroker() as hub, operator.gateway(SITE) as gateway:
        relay = Relay(f"127.0.0.1:{hub.port}")
        relay.cut()
        operator.run("get", "status", SITE)
        gateway.stop()
        gateway.settings |= RARELY
        gateway.tables += bridge_table(relay.port)
        gateway.start()
        store(gateway, "{}")
        arrived(operator.centre, 1)
        leave_order(operator, gateway.tables.replace("plant/#", "plant/open"))
        publish(gateway.mqtt_port, [("plant/private", b"1"), ("plant/open", b"2")])
        relay.mend()
        wait_until(lambda: b"2" in hub.first_copies(), "the open message")
        assert hub.first_copies() == [b"2"]
        relay.close()


def test_an_order_that_cannot_be_applied_does_not_stop_the_readings(operator):
    dead = operator.mirror(SITE, name="dead", bootstrap=f"127.0.0.1:{free_port()}", topics=["x"])
    with operator.gateway(SITE) as gateway:
        store(gateway, "1")
        arrived(operator.centre, 1)
        gateway.stop()
        leave_order(operator, gateway.tables + dead)
        gateway.start()
        store(gateway, "2")
        assert arrived(operator.centre, 2) == ["1", "2"]


@pytest.mark.parametrize("cause", ["throttling", "object store"])
def test_orders_commands_and_the_downlink_take_no_empty_fetch_for_the_end(tmp_path, cause):
    with HostedCentre() as service:
        centre = Broker(tmp_path / "centre")
        centre.flags = ["--advertise", service.address]
        service.broker_port = centre.kafka_port

        def withhold():
            service.throttle_ms = 100
            service.throttled_fetches = 6 if cause == "throttling" else 0
            service.store_ms = 0 if cause == "throttling" else 2000

        def consume(topic):
            flags = ["-e", "-f", "%v\\n", "--brokers", service.address]
            return run_sluice("consume", topic, *flags, check=False).stdout.split()

        with centre:
            operator = Operator(tmp_path, centre)
            keys = {"bootstrap": service.address, "status_interval": "off"}
            gateway = operator.gateway(SITE, **keys)
            gateway.settings |= RARELY
            keys |= {"downlink_topics": ["down"], "downlink_start": "earliest"}
            leave_order(operator, operator.mirror(SITE, **keys) + ON_MIRROR)
            centre.cli("produce", "down", stdin="1\n")
            withhold()
            assert consume("down") == ["1"]
            withhold()
            with gateway:
                store(gateway, ORIGINAL)
                assert wait_until(lambda: consume(TARGET), "the reading") == [REDACTED]
                withhold()
                centre.cli("produce", "down", stdin="2\n")
                assert arrived(gateway, 2, "down") == ["1", "2"]


def test_what_a_new_card_has_stored_before_its_orders_leaves_redacted(operator):
    centre = operator.centre
    copy = {"name": "copy", "builtin": "keep", "var.FIELDS": "who", "input.topic": "raw"}
    copy = table("transform", copy | {"output.topics": ["copy"]})
    with LimitedBroker() as hub:
        gateway = operator.gateway(SITE, topics=["raw", "mqtt", "copy"])
        gateway.tables += bridge_table(hub.port)
        rules = 'mqtt.rules = "plant/gate -> raw"\n'
        leave_order(operator, rules + gateway.tables + ON_INGEST + copy)
        centre.stop()
        with gateway:
            store(gateway, ORIGINAL, "who=ada")
            messages = [("plant/gate", ORIGINAL), ("plant/lamp", ORIGINAL), ("plant/lamp", "on")]
            publish(gateway.mqtt_port, [(topic, text.encode()) for topic, text in messages])
            centre.start()
            assert arrived(centre, 1) == [REDACTED]
            assert arrived(centre, 1, f"{SITE}.copy")[0] == REDACTED
            assert arrived(centre, 3, f"{SITE}.mqtt") == [REDACTED, ORIGINAL, "on"]
            wait_until(lambda: b"on" in hub.first_copies(), "the bridge")
            assert hub.first_copies() == [REDACTED.encode(), ORIGINAL.encode(), b"on"]
            gateway.cli("mirror", "verify", "hq")
            gateway.kill()
            gateway.start()
            operator.run("replay", SITE, "hq", "--topic=raw", "--from=start")
            assert arrived(centre, 2) == [REDACTED] * 2
            losses = gateway.admin_json("/losses")["losses"]
            skipped = {(row["reader"], row["first_offset"], row["cause"]) for row in losses}
            assert skipped == {("hq", 1, "rejected"), ("copy", 1, "rejected")}


def test_those_records_are_held_back_from_the_bucket(operator):
    leave_order(operator, operator.mirror(SITE) + ON_INGEST)
    operator.centre.stop()
    with Bucket(operator.directory) as bucket:
        gateway = operator.gateway(SITE)
        gateway.settings |= bucket.settings
        with gateway:
            gateway.cli("topic", "create", "raw", "-c", "remote.storage.enable=true")
            store(gateway, ORIGINAL)
            operator.centre.start()
            assert arrived(operator.centre, 1) == [REDACTED]
            assert "held back from the bucket" in gateway.cli("tier", "flush", check=False).stderr
            assert "held back" in findings(gateway, "transform hide")[0]
            assert not any(b'"ada"' in body for body in bucket.objects.copy().values())


@pytest.mark.parametrize("is_in_files", [False, True])
def test_those_records_are_held_back_if_they_have_missed_a_module(operator, is_in_files):
    files = operator.directory / "files"
    files.mkdir()
    keys = {"name": "hide", "file": shutil.copy(module("redact"), files), "input.topic": "raw"}
    on_ingest = table("transform", keys | {"on": "ingest"})
    gateway = operator.gateway(SITE, topics=["raw", "other"])
    gateway.settings["site.files.dir"] = str(files)
    leave_order(operator, gateway.tables + on_ingest)
    if is_in_files:
        gateway.tables += on_ingest
    operator.centre.stop()
    with gateway:
        store(gateway, '{"ssn":1}')
        gateway.cli("produce", "other", stdin="1\n")
        operator.centre.start()
        arrived(operator.centre, 1, f"{SITE}.other")
        if not is_in_files:
            gateway.kill()
            gateway.start()
            wait_until(lambda: "held back from" in gateway.admin("GET", "/mirrors")[1], "the hold")
            assert "held back" in "".join(findings(gateway, "transform hide"))
            store(gateway, '{"ssn":2}')
            gateway.cli("topic", "trim", "raw", "--offset=1")
            allowed = operator.mirror(SITE, topics=["raw", "other"], unredacted=["raw"])
            assert operator.apply(SITE, allowed + on_ingest)[0] == "applied"
        assert arrived(operator.centre, 1) == ['{"ssn":null}']
        # The site's usual file does not bring the hold back.
        usual = operator.mirror(SITE, topics=["raw", "other"])
        assert operator.apply(SITE, usual + on_ingest)[0] in ("applied", "unchanged")
        store(gateway, '{"ssn":3}')
        assert arrived(operator.centre, 2) == ['{"ssn":null}'] * 2


@pytest.mark.parametrize("has_older_order", [False, pytest.param(True, marks=pytest.mark.default)])
def test_a_backup_that_cannot_verify_the_order_in_force_holds_all(operator, has_older_order):
    backup = operator.directory / "backup"
    with LimitedBroker() as hub:
        gateway = operator.gateway(SITE)
        plain = 'mqtt.rules = "plant/# -> raw"\n' + gateway.tables + bridge_table(hub.port)
        gateway.tables = plain
        with gateway:
            wait_until(lambda: "records are sent from now on" in gateway.log(), "the first orders")
            if has_older_order:
                assert operator.apply(SITE, plain)[0] == "applied"
            gateway.stop()
            shutil.copytree(gateway.data_dir, backup)
            gateway.start()
            assert operator.apply(SITE, plain + ON_INGEST, key=operator.spare)[0] == "applied"
            gateway.kill()
            shutil.rmtree(gateway.data_dir)
            backup.rename(gateway.data_dir)
            gateway.settings["fleet.keys"] = operator.public_keys[:1]
            gateway.start()
            publish(gateway.mqtt_port, [("plant/1", ORIGINAL.encode())])
            for path in ("/mirrors", "/mqtt"):
                wait_until(lambda path=path: "held back" in gateway.admin("GET", path)[1], path)
            assert not hub.arrivals and not read(operator.centre, TARGET)
            gateway.stop()
            gateway.settings["fleet.keys"] = operator.public_keys
            gateway.start()
            assert arrived(operator.centre, 1) == [REDACTED]
            wait_until(lambda: hub.arrivals, "the held message")
            assert "ada" not in str(hub.arrivals)


@pytest.mark.parametrize("name", [pytest.param("hq", marks=pytest.mark.default), "renamed"])
def test_orders_use_an_applied_address_only_while_that_of_the_files_fails(operator, name):
    of_files = Broker(operator.directory / "first")
    with operator.gateway(SITE, bootstrap=of_files.bootstrap) as gateway:
        apply(gateway, operator.mirror(SITE, name=name))
        store(gateway, ORIGINAL)
        assert arrived(operator.centre, 1) == [ORIGINAL]
        assert name in operator.run("get", "site", SITE).stdout
        with of_files as operator.centre:
            assert name in operator.run("get", "site", SITE).stdout
