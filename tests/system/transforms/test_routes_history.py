"""What a site stored or sent before a redaction opens no new way for the redacted field."""

import pytest

from support import Broker, wait_until
from support.forwarding import LimitedBroker, bridge_table
from support.old_releases import old_binary
from support.producers import publish
from support.rules import findings
from support.secure import table
from support.site_settings import apply, refusal
from support.transforms import deploy_builtin, read, read_until

ORIGINAL, REDACTED = '{"ssn":"078-05-1120"}', '{"ssn":null}'
MESSAGE = ("plant/gate", ORIGINAL.encode())
ON_INGEST = "-i mqtt --on ingest --var FIELDS=ssn"


def mirror(centre, name="hq", **keys):
    own = {"name": name, "bootstrap": centre.bootstrap, "target": f"{name}.{{topic}}"}
    return table("mirror", own | {"linger.ms": 10} | keys)


def redaction(place):
    """A declared redaction of the topic mqtt, on ingest or on the mirror of this name."""
    keys = {"name": place, "builtin": "redact", "var.FIELDS": "ssn", "input.topic": "mqtt"}
    on = {"on": "ingest"} if place == "ingest" else {"on": "mirror", "mirror": place}
    return table("transform", keys | on)


def keeping(mirror_name):
    """A `keep` on a mirror, which other destinations do not apply."""
    return redaction(mirror_name).replace('"redact"', '"keep"').replace('"ssn"', '"bar"')


def restart(broker, tables):
    broker.stop()
    broker.tables = tables
    broker.start()


def wait_until_held(gateway):
    wait_until(lambda: "is held back" in gateway.admin("GET", "/mirrors")[1], "the refused read")


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield centre


@pytest.mark.parametrize("shards", [1, 2])
def test_records_from_before_a_redaction_on_ingest_leave_redacted(tmp_path, centre, shards):
    with Broker(tmp_path / "gateway", {"shards": shards}, mirror(centre)) as gateway:
        publish(gateway.mqtt_port, [MESSAGE])
        read_until(centre, "hq.mqtt", ORIGINAL)
        flags = "-i mqtt -o thin --var DEADBAND=0 --from-offset start"
        deploy_builtin(gateway, "thin", "deadband", flags)
        read_until(gateway, "thin", ORIGINAL)
        deploy_builtin(gateway, "pii", "redact", ON_INGEST)
        apply(gateway, mirror(centre) + mirror(centre, "new"))
        for topic in ("new.mqtt", "new.thin"):
            assert read_until(centre, topic, REDACTED) == [REDACTED]
        assert not findings(gateway, "transform pii")
        assert gateway.cli("transform", "delete", "pii", check=False).returncode == 1
        # The centre has the original, which is no fault.
        gateway.cli("mirror", "verify", "hq")


@pytest.mark.parametrize("how", ["deploy", "restart", "upgrade"])
def test_a_topic_that_was_always_redacted_may_go_anywhere(tmp_path, centre, how):
    declared = "" if how == "deploy" else redaction("ingest")
    gateway = Broker(tmp_path / "gateway", {"shards": 2 if how == "deploy" else 1}, mirror(centre))
    program = gateway.program
    if how == "upgrade":
        gateway.program, gateway.tables = old_binary(), mirror(centre) + declared
    with gateway:
        gateway.cli("topic", "create", "mqtt", "-p", 2 if how == "deploy" else 1)
        if how == "deploy":
            deploy_builtin(gateway, "pii", "redact", ON_INGEST)
            # Until the broker has derived its routes again, a record counts as an earlier one.
            gateway.cli("site", "routes", "mqtt")
        elif how == "restart":
            restart(gateway, mirror(centre) + declared)
        publish(gateway.mqtt_port, [MESSAGE])
        gateway.program = program
        restart(gateway, gateway.tables)
        outcome = apply(gateway, mirror(centre) + mirror(centre, "new") + declared)
        assert outcome["routes"] == ["+ topic mqtt to mirror new: without the field ssn"]


def test_a_transform_cannot_write_past_a_redaction_on_ingest(tmp_path, centre):
    with Broker(tmp_path / "gateway", {}, mirror(centre) + redaction("ingest")) as gateway:
        gateway.cli("topic", "create", "raw")
        deploy_builtin(gateway, "copy", "deadband", "-i raw -o mqtt --var DEADBAND=0")
        gateway.cli("produce", "raw", stdin=ORIGINAL + "\n")
        assert read_until(centre, "hq.mqtt", REDACTED) == [REDACTED]


def test_a_start_with_the_first_keep_holds_back_a_new_mirror(tmp_path, centre):
    both = mirror(centre) + mirror(centre, "old")
    with Broker(tmp_path / "gateway", {}, both) as gateway:
        publish(gateway.mqtt_port, [MESSAGE])
        read_until(centre, "old.mqtt", ORIGINAL)
        restart(gateway, both + mirror(centre, "new") + keeping("hq"))
        old, new = findings(gateway, "transform hq")
        assert "mirror old gets" in old and "is held back: mirror new" in new
        wait_until_held(gateway)
        assert not read(centre, "new.mqtt")


def test_an_older_destination_takes_no_originals_to_another_address(tmp_path, centre):
    with Broker(tmp_path / "other") as other, LimitedBroker() as hub, LimitedBroker() as other_hub:
        usual, old, bridge = mirror(centre), mirror(centre, "old"), bridge_table(hub.port)
        with Broker(tmp_path / "gateway", {}, usual + old + bridge) as gateway:
            publish(gateway.mqtt_port, [MESSAGE])
            flags = "-i mqtt --on mirror --mirror hq --var FIELDS=bar"
            deploy_builtin(gateway, "pii", "keep", flags)
            moved = usual + mirror(other, "old") + bridge
            assert "mirror old would get" in refusal(gateway, moved)
            moved_bridge = usual + old + bridge_table(other_hub.port)
            assert "bridge cloud would get" in refusal(gateway, moved_bridge)
            more = [centre.bootstrap, f"localhost:{centre.kafka_port}"]
            apply(gateway, usual + mirror(centre, "old", bootstrap=more) + bridge, "--dry-run")
            restart(gateway, moved)
            publish(gateway.mqtt_port, [MESSAGE])
            wait_until_held(gateway)
            assert not read(other, "old.mqtt")


def test_a_private_topic_that_a_wildcard_leaves_out_is_not_shown_as_sent(tmp_path, centre):
    name = "app-counts-changelog"
    with Broker(tmp_path / "gateway", {}, mirror(centre)) as gateway:
        configs = ("-c", "cleanup.policy=compact", "-c", "message.timestamp.type=CreateTime")
        gateway.cli("topic", "create", name, *configs)
        assert "mirror hq" not in gateway.cli("site", "routes", name).stdout.split("topic mqtt")[0]
        outcome = apply(gateway, mirror(centre, topics=["*", name]))
        assert outcome["routes"] == [f"+ topic {name} to mirror hq: as stored"]


def test_an_older_bridge_gets_no_further_originals_by_a_new_filter(tmp_path, centre):
    with LimitedBroker() as hub:

        def tables(*filters):
            return mirror(centre) + bridge_table(hub.port, forward=list(filters))

        with Broker(tmp_path / "gateway", {}, tables("other/#")) as gateway:
            publish(gateway.mqtt_port, [("other/a", b"1")])
            wait_until(lambda: hub.arrivals, "the first message")
            apply(gateway, tables("other/#") + keeping("hq"))
            for wider in (tables("#"), tables("other/#", "plant/gate")):
                assert "bridge cloud would get" in refusal(gateway, wider + keeping("hq"))
            apply(gateway, tables("other/a") + keeping("hq"))
            publish(gateway.mqtt_port, [("other/a", b"2")])
            wait_until(lambda: b"2" in hub.first_copies(), "a message of the narrower filter")


def test_earlier_records_stay_protected_when_the_redaction_moves_with_its_rule(tmp_path, centre):
    def tables(topic):
        rules = f'mqtt.rules = "plant/# -> {topic}"\n'
        return rules + mirror(centre) + redaction("ingest").replace('"mqtt"', f'"{topic}"')

    settings = {"mqtt.rules": "plant/# -> gate"}
    with Broker(tmp_path / "gateway", settings, mirror(centre)) as gateway:
        publish(gateway.mqtt_port, [MESSAGE])
        read_until(centre, "hq.gate", ORIGINAL)
        apply(gateway, tables("gate"))
        apply(gateway, tables("doors"))
        publish(gateway.mqtt_port, [MESSAGE])
        read_until(centre, "hq.doors", REDACTED)
        restart(gateway, gateway.tables)
        assert not findings(gateway, "transform ingest")
        apply(gateway, tables("doors") + mirror(centre, "new"))
        assert read_until(centre, "new.gate", REDACTED) == [REDACTED]


def test_earlier_records_stay_protected_when_the_redaction_on_ingest_is_removed(tmp_path, centre):
    with Broker(tmp_path / "gateway") as gateway:
        publish(gateway.mqtt_port, [MESSAGE])
        rules = 'mqtt.rules = "other/# -> other"\n'
        apply(gateway, rules + redaction("ingest"))
        apply(gateway, rules)
        restart(gateway, gateway.tables)
        apply(gateway, rules + mirror(centre))
        assert read_until(centre, "hq.mqtt", REDACTED) == [REDACTED]


def test_a_keep_between_topics_warns_of_the_mirror_that_gets_its_input(tmp_path, centre):
    with Broker(tmp_path / "gateway", {}, mirror(centre)) as gateway:
        publish(gateway.mqtt_port, [MESSAGE])
        read_until(centre, "hq.mqtt", ORIGINAL)
        deploy_builtin(gateway, "pii", "keep", "-i mqtt -o clean --var FIELDS=bar")
        [warning] = findings(gateway, "transform pii")
        assert "mirror hq gets the fields other than bar of topic mqtt" in warning
        publish(gateway.mqtt_port, [MESSAGE])
        wait_until(lambda: len(read(centre, "hq.mqtt")) == 2, "the second original")
        assert "mirror new would get" in refusal(gateway, mirror(centre) + mirror(centre, "new"))
        apply(
            gateway, mirror(centre, unredacted=["mqtt"]) + mirror(centre, "new", topics=["clean"])
        )
        assert not findings(gateway, "transform pii")


@pytest.mark.default
@pytest.mark.parametrize("had_file", [True, False])
def test_a_start_that_adds_a_bridge_and_a_redaction_sends_no_original(tmp_path, centre, had_file):
    gateway = Broker(tmp_path / "gateway")
    gateway.has_config_file = had_file
    with gateway:
        publish(gateway.mqtt_port, [MESSAGE])
        gateway.has_config_file = True
        keys = {"name": "cloud", "address": f"127.0.0.1:{centre.mqtt_port}", "forward": ["#"]}
        restart(gateway, table("mqtt.bridge", keys) + redaction("ingest"))
        assert read_until(centre, "mqtt", REDACTED) == [REDACTED]
        assert not findings(gateway, "transform ingest")
