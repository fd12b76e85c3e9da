"""No change lets a redacted field leave the site, or leaves readings behind unnoticed."""

import json

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.forwarding import LimitedBroker, bridge_table
from support.old_releases import RELEASE_0_3_0, old_binary
from support.producers import publish
from support.rules import Gateway, findings
from support.s3 import Bucket
from support.secure import table
from support.site_settings import apply, refusal, reload
from support.transforms import deploy_builtin, read, read_until, texts

SECRET = "078-05-1120"
ORIGINAL, REDACTED = f'{{"ssn":"{SECRET}"}}', '{"ssn":null}'
MESSAGE = ("plant/gate", ORIGINAL.encode())
ON_MIRROR = "-i mqtt --on mirror --mirror hq --var FIELDS=ssn"
# Other destinations do not apply a `keep` on a mirror, so they are refused or held back.
KEEP_ON_MIRROR, KEPT = ON_MIRROR.replace("ssn", "bar"), "{}"


def mirror(centre, name="hq", **keys):
    """A mirror whose topics at the centre begin with its name."""
    own = {"name": name, "bootstrap": centre.bootstrap, "target": f"{name}.{{topic}}"}
    return table("mirror", own | {"linger.ms": 10} | keys)


def redaction(name="hq", topic="mqtt", builtin="redact"):
    fields = "ssn" if builtin == "redact" else "bar"
    keys = {"name": f"private-{name}", "builtin": builtin, "var.FIELDS": fields}
    place = {"on": "ingest"} if name == "ingest" else {"on": "mirror", "mirror": name}
    return table("transform", keys | place | {"input.topic": topic})


def keeping(name="hq", topic="mqtt"):
    return redaction(name, topic, "keep")


def restart(broker, tables):
    broker.stop()
    broker.tables = tables
    broker.start()


def wait_until_held(broker, path):
    wait_until(lambda: "is held back" in broker.admin("GET", path)[1], "the refused read")


def has_secret(bucket):
    return any(SECRET.encode() in body for body in bucket.objects.copy().values())


def uploaded_ends(bucket):
    return {int(key.rpartition("-")[2]) for key in bucket.log_keys()}


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield centre


@pytest.mark.default
def test_each_path_refuses_a_change_that_would_expose_a_field(tmp_path, centre):
    with Gateway(tmp_path / "gateway", {}, mirror(centre)) as gateway:
        deploy_builtin(gateway, "pii", "keep", KEEP_ON_MIRROR)
        publish(gateway.mqtt_port, [MESSAGE])
        assert read_until(centre, "hq.mqtt", KEPT) == [KEPT]
        fields = "the fields other than bar"
        way = f"would get {fields} of topic"
        second = mirror(centre) + mirror(centre, "new")
        assert f"mirror new {way} mqtt" in refusal(gateway, second, "--force")
        assert f"bridge cloud {way} mqtt" in refusal(gateway, mirror(centre) + bridge_table(1))
        rule = 'mqtt.rules = "plant/# -> plant"\n'
        assert f"mirror hq {way} plant" in refusal(gateway, rule + mirror(centre), "--dry-run")
        gateway.tables = second
        assert f"mirror new {way} mqtt" in reload(gateway)
        for flags in (KEEP_ON_MIRROR.replace("mqtt", "other"), KEEP_ON_MIRROR + ",ssn"):
            assert way in deploy_builtin(gateway, "pii", "keep", flags, check=False).stderr
        assert way in gateway.cli("transform", "delete", "pii", check=False).stderr

        outcome = apply(gateway, mirror(centre) + mirror(centre, "new", unredacted=["mqtt"]))
        assert outcome["routes"] == [f"+ topic mqtt to mirror new: with {fields} (allowed)"]
        assert read_until(centre, "new.mqtt", ORIGINAL) == [ORIGINAL]
        assert gateway.cli("site", "routes", "plant/gate").stdout.splitlines() == [
            "topic mqtt",
            "  from MQTT: messages that no rule matches",
            f"  to mirror hq: transform pii (keep), without {fields}",
            f"  to mirror new: with {fields} (allowed)",
        ]
        apply(gateway, second + keeping("new"))
        apply(gateway, mirror(centre))
        gateway.cli("site", "rollback")
        assert way in gateway.cli("site", "rollback", "--to-files", check=False).stderr
        assert texts(read(centre, "hq.mqtt")) == [KEPT]


def test_the_key_lets_a_redaction_be_removed_for_good(tmp_path, centre):
    with Broker(tmp_path / "gateway", {}, mirror(centre)) as gateway:
        deploy_builtin(gateway, "pii", "redact", ON_MIRROR)
        assert "would get" in gateway.cli("transform", "delete", "pii", check=False).stderr
        apply(gateway, mirror(centre, unredacted=["mqtt"]))
        gateway.cli("transform", "delete", "pii")
        apply(gateway, mirror(centre))
        publish(gateway.mqtt_port, [MESSAGE])
        assert read_until(centre, "hq.mqtt", ORIGINAL) == [ORIGINAL]
        assert not findings(gateway, "transform pii")


@pytest.mark.parametrize("shards", [pytest.param(1, marks=pytest.mark.default), 2])
def test_a_start_holds_back_the_new_ways_and_loses_nothing(tmp_path, centre, shards):
    usual = mirror(centre) + keeping()
    with Broker(tmp_path / "gateway", {"shards": shards}, usual) as gateway, LimitedBroker() as hub:
        publish(gateway.mqtt_port, [MESSAGE])
        read_until(centre, "hq.mqtt", KEPT)
        restart(gateway, usual + mirror(centre, "new") + bridge_table(hub.port))
        publish(gateway.mqtt_port, [MESSAGE])
        gateway.cli("produce", "other", stdin="1\n")
        read_until(centre, "new.other", "1")
        for path in ("/mirrors", "/mqtt"):
            wait_until_held(gateway, path)
        assert len(findings(gateway, "transform private-hq")) == 2
        assert not read(centre, "new.mqtt") and not hub.arrivals
        allowed = bridge_table(hub.port, unredacted=["mqtt"])
        apply(gateway, usual + mirror(centre, "new") + keeping("new") + allowed)
        wait_until(lambda: texts(read(centre, "new.mqtt")) == [KEPT] * 2, "the held records")
        wait_until(lambda: len(hub.arrivals) == 2, "the held messages")
        assert not findings(gateway, "transform private-hq")


def test_records_of_a_start_without_the_redaction_on_ingest_leave_redacted(tmp_path, centre):
    usual = mirror(centre) + redaction("ingest")
    with Broker(tmp_path / "gateway", {}, usual) as gateway:
        publish(gateway.mqtt_port, [MESSAGE])
        read_until(centre, "hq.mqtt", REDACTED)
        restart(gateway, mirror(centre))
        publish(gateway.mqtt_port, [MESSAGE])
        assert "is still redacted" in findings(gateway, "transform private-ingest")[0]
        wait_until(lambda: len(read(centre, "hq.mqtt")) == 2, "the second record")
        assert texts(read(centre, "hq.mqtt")) == [REDACTED] * 2
        restart(gateway, usual)
        assert not findings(gateway, "transform private-ingest")


def test_the_bucket_gets_originals_only_with_its_key(tmp_path, centre):
    tiered = ("-c", "remote.storage.enable=true")
    with (
        Bucket(tmp_path) as bucket,
        Broker(tmp_path / "gateway", bucket.settings, mirror(centre)) as gateway,
    ):
        assert "not backed up" in deploy_builtin(gateway, "pii", "redact", ON_MIRROR).stderr
        way = "the bucket would get the field ssn of topic mqtt"
        assert way in gateway.cli("topic", "create", "mqtt", *tiered, check=False).stderr
        publish(gateway.mqtt_port, [MESSAGE], retain=True)
        assert way in gateway.cli("topic", "alter", "mqtt", *tiered, check=False).stderr
        gateway.cli("tier", "flush")
        assert bucket.objects and not has_secret(bucket)
        gateway.settings["tier.unredacted"] = ["mqtt"]
        restart(gateway, gateway.tables)
        gateway.cli("tier", "flush")
        assert has_secret(bucket)
        gateway.cli("topic", "alter", "mqtt", *tiered)
        gateway.cli("tier", "flush")

        del gateway.settings["tier.unredacted"]
        restart(gateway, gateway.tables)
        publish(gateway.mqtt_port, [MESSAGE])
        wait_until_held(gateway, "/tier")
        assert uploaded_ends(bucket) == {1}
        assert way in findings(gateway, "transform pii")[0]


@pytest.mark.parametrize("how", [pytest.param("apply", marks=pytest.mark.default), "restart"])
def test_readings_that_a_rule_leaves_behind_are_a_warning_until_settled(tmp_path, centre, how):
    def change(rules, topics):
        if how == "apply":
            text = f'mqtt.rules = "{rules}"\n' + mirror(centre, topics=topics)
            return apply(gateway, text)["warnings"]
        gateway.settings["mqtt.rules"] = rules
        restart(gateway, mirror(centre, topics=topics))
        return None

    with Broker(tmp_path / "gateway", {}, mirror(centre, topics=["mqtt"])) as gateway:
        publish(gateway.mqtt_port, [("plant/t", b"1")])
        warnings = change("plant/t -> t; plant/u -> u", ["mqtt"])
        assert how == "restart" or "to topic t, but mirror hq does not get it" in warnings[0]
        assert not findings(gateway, "routes")
        publish(gateway.mqtt_port, [("plant/t", b"2"), ("plant/u", b"3")])
        restart(gateway, gateway.tables)
        assert len(findings(gateway, "routes")) == 2
        change("plant/t -> t; plant/u -> u", ["mqtt", "t"])
        read_until(centre, "hq.t", "2")
        [warning] = findings(gateway, "routes")
        assert "mirror hq does not get the readings of plant/u" in warning
        assert gateway.cli("site", "accept", "t", check=False).returncode == 1
        assert "plant/u" in gateway.cli("site", "accept", "u").stdout
        restart(gateway, gateway.tables)
        assert not findings(gateway, "routes")


def test_what_release_0_3_0_sends_goes_on_with_a_warning(tmp_path, centre):
    tables = mirror(centre) + mirror(centre, "old") + keeping()
    with Bucket(tmp_path) as bucket:
        gateway = Broker(tmp_path / "gateway", bucket.settings, tables)
        program, gateway.program = gateway.program, old_binary(RELEASE_0_3_0)
        with gateway:
            publish(gateway.mqtt_port, [MESSAGE], retain=True)
            read_until(centre, "old.mqtt", ORIGINAL)
            gateway.cli("tier", "flush")
            gateway.program = program
            for count in (2, 3):
                restart(gateway, tables)
                publish(gateway.mqtt_port, [MESSAGE])
                wait_until(lambda n=count: len(read(centre, "old.mqtt")) == n, "the old mirror")
                of_mirror, of_bucket = findings(gateway, "transform private-hq")
                assert "mirror old gets" in of_mirror and "retained messages gets" in of_bucket
            gateway.cli("tier", "flush")
            assert has_secret(bucket)
            assert "mirror new would get" in refusal(gateway, tables + mirror(centre, "new"))


def test_a_rolling_restart_adds_a_redaction_and_cannot_add_a_way_round_it(tmp_path, centre):
    def roll(tables):
        for node in site.nodes:
            node.stop()
            node.tables = tables
            site.start(node)

    with Cluster(tmp_path / "site") as site:
        site.create_topic("gate")
        roll(mirror(centre))
        roll(mirror(centre) + redaction("ingest", "gate") + keeping("hq", "badge"))
        for topic, value in (("gate", REDACTED), ("badge", KEPT)):
            site.nodes[0].cli("produce", topic, stdin=ORIGINAL + "\n")
            assert read_until(centre, f"hq.{topic}", value) == [value]
        roll(site.nodes[0].tables + mirror(centre, "new"))
        assert read_until(centre, "new.gate", REDACTED) == [REDACTED]
        wait_until_held(site.nodes[0], "/mirrors")
        assert not read(centre, "new.badge")
        for node in site.nodes:
            routes = json.loads(node.cli("site", "routes", "badge", "--output=json").stdout)
            assert [way["is_held"] for way in routes["routes"][0]["destinations"]] == [False, True]
