"""Every mirror and bridge applies a topic's redaction as it reads, and lists what that rejects."""

import pytest

from support import Broker, wait_until
from support.forwarding import LimitedBroker, bridge_table
from support.producers import publish
from support.relay import Relay
from support.rules import findings
from support.secure import table
from support.site_settings import apply, refusal
from support.transforms import deploy_builtin, read, read_until, texts

ORIGINAL, REDACTED = '{"bar":3,"operator":"Ada"}', '{"bar":3,"operator":null}'
PLACES = {
    "ingest": {"on": "ingest", "input.topic": "mqtt"},
    "between topics": {"input.topic": "mqtt", "output.topics": ["clean"]},
    "mirror": {"on": "mirror", "mirror": "hq", "input.topic": "mqtt"},
    "all topics": {"on": "mirror", "mirror": "hq"},
}


def mirror(centre, name="hq", **keys):
    own = {"name": name, "bootstrap": centre.bootstrap, "target": f"{name}.{{topic}}"}
    return table("mirror", own | {"linger.ms": 10} | keys)


def redaction(place, **keys):
    own = {"name": "private", "builtin": "redact", "var.FIELDS": "operator"}
    return table("transform", own | PLACES[place] | keys)


def warnings_of(gateway, settings):
    """Applies the settings. A gateway without a bundle always remarks on a new card."""
    return [text for text in apply(gateway, settings)["warnings"] if "a new card" not in text]


def send(gateway, *payloads, topic="plant/pump"):
    publish(gateway.mqtt_port, [(topic, payload.encode()) for payload in payloads])


def payloads_until(hub, last):
    def with_last():
        payloads = [arrival.payload.decode() for arrival in list(hub.arrivals)]
        return payloads if last in payloads else None

    return wait_until(with_last, f"{last!r} at the bridge's broker")


def rejections(gateway):
    """The reader and the offset of each entry of the loss list."""
    rows = gateway.admin_json("/losses")["losses"]
    assert all((row["cause"], row["records"]) == ("rejected", 1) for row in rows)
    return {(row["reader"], row["first_offset"]) for row in rows}


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield centre


@pytest.mark.parametrize(
    "place", [pytest.param("ingest", marks=pytest.mark.default), *list(PLACES)[1:]]
)
def test_readings_that_wait_in_an_outage_leave_redacted(tmp_path, centre, place):
    link = Relay(centre.bootstrap)
    centre.stop()
    centre.settings["kafka.advertise"] = link.bootstrap
    centre.start()
    with LimitedBroker() as hub:
        bridge_link = Relay(f"127.0.0.1:{hub.port}")
        uplinks = mirror(link) + mirror(link, "other") + bridge_table(bridge_link.port)
        with Broker(tmp_path / "gateway", {}, uplinks) as gateway:
            send(gateway, "1")
            for name in ("hq", "other"):
                read_until(centre, f"{name}.mqtt", "1")
            payloads_until(hub, "1")
            for relay in (link, bridge_link):
                relay.cut()
            send(gateway, ORIGINAL, ORIGINAL)
            assert not warnings_of(gateway, uplinks + redaction(place))
            send(gateway, ORIGINAL, "OPEN")
            for relay in (link, bridge_link):
                relay.mend()
            expected = ["1", *[REDACTED] * 3, "OPEN"]
            for name in ("hq", "other"):
                assert read_until(centre, f"{name}.mqtt", "OPEN") == expected
            assert payloads_until(hub, "OPEN")[-4:] == expected[1:]
            assert ORIGINAL.encode() not in hub.first_copies()
            assert not findings(gateway, "transform private") and not rejections(gateway)
        for relay in (link, bridge_link):
            relay.close()


@pytest.mark.default
def test_a_redaction_without_an_input_covers_every_topic_of_its_mirror(tmp_path, centre):
    site = mirror(centre) + redaction("all topics")
    with Broker(tmp_path / "gateway", {}, mirror(centre)) as gateway:
        assert not warnings_of(gateway, site)
        rules = 'mqtt.rules = "plant/alarm -> alarms"\n'
        assert not warnings_of(gateway, rules + site)
        send(gateway, ORIGINAL, "operator=Ada", "the door is open")
        send(gateway, ORIGINAL, topic="plant/alarm")
        assert read_until(centre, "hq.mqtt", "the door is open") == [REDACTED, "the door is open"]
        assert read_until(centre, "hq.alarms", REDACTED) == [REDACTED]
        assert rejections(gateway) == {("hq", 1)}
        assert "keep the redaction on all topics" in refusal(gateway, rules + mirror(centre))
        assert "+redact-all-topics" in (gateway.data_dir / "sluice.meta").read_text()
        assert "private.dead-letter" not in str(findings(gateway, "dead letters"))

        apply(gateway, rules + mirror(centre) + redaction("all topics", **{"var.NOT_JSON": "pass"}))
        gateway.cli("mirror", "replay", "hq", "--topic", "mqtt", "--from", "offset:1")
        read_until(centre, "hq.mqtt", "operator=Ada")
        assert not rejections(gateway) and not findings(gateway, "losses")
        assert not findings(gateway, "dead letters")
        send(gateway, ORIGINAL, "1", topic="plant/alarm")
        assert read_until(centre, "hq.alarms", "1") == [REDACTED, REDACTED, "1"]


def test_releasing_one_field_keeps_the_others_private(tmp_path, centre):
    both = redaction("all topics", **{"var.FIELDS": "operator,bar"})
    with Broker(tmp_path / "gateway", {}, mirror(centre) + both) as gateway:
        send(gateway, ORIGINAL)
        expected = read_until(centre, "hq.mqtt", '{"bar":null,"operator":null}')
        assert 'unredacted = ["*"]' in refusal(gateway, mirror(centre) + redaction("all topics"))
        for marker, keys in [("1", {"unredacted": ["*"]}), ("2", {})]:
            apply(gateway, mirror(centre, **keys) + redaction("all topics"))
            send(gateway, ORIGINAL, marker)
            expected += [REDACTED, marker]
            assert read_until(centre, "hq.mqtt", marker) == expected


def test_a_refusal_names_what_else_its_advice_would_let_out(tmp_path, centre):
    site = mirror(centre) + redaction("between topics")
    badges = redaction("all topics", name="badges", **{"var.FIELDS": "badge"})
    with Broker(tmp_path / "gateway", {}, site + badges) as gateway:
        send(gateway, ORIGINAL)
        read_until(centre, "hq.mqtt", REDACTED)
        assert "also gets the field operator, which transform private" in refusal(gateway, site)


def test_only_redact_on_a_mirror_needs_no_input(tmp_path, centre):
    with Broker(tmp_path / "gateway", {}, mirror(centre)) as gateway:
        keeping = redaction("all topics", builtin="keep")
        assert "input.topic is missing" in refusal(gateway, mirror(centre) + keeping)
        refused = deploy_builtin(gateway, "p", "redact", "--on ingest --var FIELDS=a", check=False)
        assert "--input-topic" in refused.stderr
        flags = "--on mirror --mirror hq --var FIELDS=operator"
        assert "does not exist" not in deploy_builtin(gateway, "private", "redact", flags).stderr
        send(gateway, ORIGINAL)
        assert read_until(centre, "hq.mqtt", REDACTED) == [REDACTED]
        assert not findings(gateway, "transform private")


@pytest.mark.parametrize("remedy", ["NOT_JSON", "unredacted"])
def test_a_rejected_value_is_listed_until_a_replay_sends_it(tmp_path, centre, remedy):
    with LimitedBroker() as hub:

        def site(uplink_keys, variables):
            uplinks = mirror(centre, **uplink_keys) + bridge_table(hub.port, **uplink_keys)
            return uplinks + redaction("between topics", **variables)

        with Broker(tmp_path / "gateway", {}, site({}, {})) as gateway:
            send(gateway, ORIGINAL, "operator=Ada")
            send(gateway, "not for the bridge", topic="office/door")
            send(gateway, "1")
            assert read_until(centre, "hq.mqtt", "1") == [REDACTED, "1"]
            assert payloads_until(hub, "1") == [REDACTED, "1"]
            gateway.stop()
            gateway.start()
            rows = gateway.admin_json("/losses")["losses"]
            listed = {row["reader"]: (row["first_offset"], row["last_offset"]) for row in rows}
            assert listed == {"hq": (1, 2), "cloud": (1, 1)}
            assert "that a redaction cannot read" in str(findings(gateway, "losses"))
            gateway.cli("mirror", "verify", "hq")

            if remedy == "NOT_JSON":
                apply(gateway, site({}, {"var.NOT_JSON": "pass"}))
            else:
                apply(gateway, site({"unredacted": ["mqtt"]}, {}))
            assert len(gateway.admin_json("/losses")["losses"]) == 2
            gateway.cli("mirror", "replay", "hq", "--topic", "mqtt", "--from", "start")
            gateway.cli("mqtt", "replay", "cloud", "--from", "start")
            read_until(centre, "hq.mqtt", "not for the bridge")
            payloads_until(hub, "operator=Ada")
            assert not rejections(gateway) and "has skipped" not in str(findings(gateway, "losses"))


def test_a_retained_message_from_before_the_redaction_is_resent_redacted(tmp_path):
    with LimitedBroker() as hub, Broker(tmp_path / "gateway") as gateway:
        retained = [("plant/text", b"operator=Ada"), ("plant/pump", ORIGINAL.encode())]
        publish(gateway.mqtt_port, retained, retain=True)
        gateway.cli("topic", "delete", "mqtt")
        apply(gateway, redaction("ingest") + bridge_table(hub.port))
        assert payloads_until(hub, REDACTED) == [REDACTED]
        assert hub.arrivals[0].is_retained


def test_a_mirror_with_other_transforms_redacts_first(tmp_path, centre):
    uplinks = mirror(centre) + mirror(centre, "other")
    with Broker(tmp_path / "gateway", {}, uplinks + redaction("mirror")) as gateway:
        flags = "-i mqtt --on mirror --mirror other --var WHERE=bar>1"
        deploy_builtin(gateway, "high", "filter", flags)
        send(gateway, '{"bar":0}', "operator=Ada", ORIGINAL)
        assert read_until(centre, "other.mqtt", REDACTED) == [REDACTED]
        read_until(centre, "hq.mqtt", REDACTED)
        assert rejections(gateway) == {("hq", 1), ("other", 1)}


def test_requested_records_inherit_the_redaction_of_a_local_topic(tmp_path, centre):
    site = mirror(centre, **{"local.topics": ["mqtt"]}) + redaction("mirror")
    with Broker(tmp_path / "gateway", {}, site) as gateway:
        send(gateway, ORIGINAL)
        gateway.cli("mirror", "request", "hq", "--topic", "mqtt", "--from=-1h", "--to", "now")
        assert texts(read(gateway, "mqtt.requested")) == [ORIGINAL]
        assert read_until(centre, "hq.mqtt.requested", REDACTED) == [REDACTED]
