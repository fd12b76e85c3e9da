"""Dead letters, derived topics and new MQTT rules are no way round a redaction."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, wait_until
from support.forwarding import LimitedBroker, bridge_table
from support.producers import publish
from support.rules import Gateway, change, findings
from support.secure import table
from support.site_settings import apply
from support.transforms import deploy, deploy_builtin, is_stored, read

SECRET = "078-05-1120"
MESSAGE = ("plant/gate", json.dumps({"ssn": SECRET, "photo": os.urandom(3000).hex()}).encode())
ON_MIRROR = "-i mqtt --on mirror --mirror hq --var FIELDS=ssn"


def mirror_table(centre):
    return table("mirror", {"name": "hq", "bootstrap": centre.bootstrap, "linger.ms": 10})


def assert_redacted(centre, topic):
    [record] = wait_until(lambda: read(centre, topic), f"topic {topic} at the centre")
    assert json.loads(record.value).get("ssn") is None, topic


@pytest.mark.parametrize("kind", [pytest.param("builtin", marks=pytest.mark.default), "module"])
def test_copies_inherit_the_transform_on_the_mirror_or_are_reported(tmp_path, kind):
    with Broker(tmp_path / "centre") as centre, LimitedBroker() as scada:
        keys = {"unredacted": ["mqtt"], "forward.message.max.bytes": 1000}
        bridge = bridge_table(scada.port, **keys)
        with Broker(tmp_path / "gateway", {}, mirror_table(centre) + bridge) as gateway:
            (deploy if kind == "module" else deploy_builtin)(gateway, "pii", "redact", ON_MIRROR)
            deploy_builtin(gateway, "thin", "downsample", "-i mqtt -o thin --var INTERVAL=1m")
            publish(gateway.mqtt_port, [MESSAGE])
            assert_redacted(centre, "mqtt")
            assert_redacted(centre, "mqtt.dead-letter")
            warnings = findings(gateway, "transform pii")
            if kind == "module":
                assert "topic thin is derived from mqtt" in warnings[0]
            else:
                assert_redacted(centre, "thin")
                assert not warnings


def test_a_retry_passes_a_redaction_that_is_younger_than_its_dead_letter(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", "mqtt", "-c", "max.message.bytes=1000")
        with Broker(tmp_path / "gateway", {}, mirror_table(centre)) as gateway:
            publish(gateway.mqtt_port, [MESSAGE])
            wait_until(lambda: read(gateway, "mqtt.dead-letter"), "the dead letter")
            deploy_builtin(gateway, "pii", "redact", ON_MIRROR)
            centre.cli("topic", "alter", "mqtt", "-c", "max.message.bytes=100000")
            gateway.cli("mirror", "retry", "hq")
            assert_redacted(centre, "mqtt")
            assert not read(centre, "mqtt.dead-letter")


@pytest.mark.default
def test_a_rule_past_a_transform_is_a_warning_until_it_is_settled(tmp_path):
    with Gateway(tmp_path) as broker:
        deploy_builtin(broker, "pii", "redact", "-i mqtt --on ingest --var FIELDS=ssn")
        publish(broker.mqtt_port, [MESSAGE])
        for topic, how in [("plant", "reload"), ("people", "restart")]:
            change(broker, {"mqtt.rules": f"plant/# -> {topic}"}, how)
            [warning] = findings(broker, "mqtt rules")
            assert f"plant/# to topic {topic}, and so bypasses transform pii" in warning
        for fields, count in [("email", 1), ("email,ssn", 0)]:
            deploy_builtin(broker, "more", "redact", f"-i people --on ingest --var FIELDS={fields}")
            assert len(findings(broker, "mqtt rules")) == count
        for option, count in [("", 2), (" untransformed=true", 0)]:
            change(broker, {"mqtt.rules": f"plant/pump -> pumps{option}; plant/# -> people"})
            assert len(findings(broker, "mqtt rules")) == count


def test_a_rule_and_its_transform_move_together_under_load(tmp_path):
    def declared(topic):
        keys = {"name": "pii", "builtin": "redact", "on": "ingest", "var.FIELDS": "ssn"}
        return table("transform", keys | {"input.topic": topic})

    message = ("plant/gate", json.dumps({"ssn": SECRET}).encode())
    settings = {"mqtt.rules": "plant/# -> t0", "shards": 2}
    with Gateway(tmp_path, settings, declared("t0")) as broker, ThreadPoolExecutor() as pool:
        publish(broker.mqtt_port, [message])
        sensor, changes = pool.submit(publish, broker.mqtt_port, [message] * 5000), 0
        while not sensor.done():
            changes += 1
            broker.tables = declared(f"t{changes % 3}")
            change(broker, {"mqtt.rules": f"plant/# -> t{changes % 3}"})
        sensor.result()
        assert sum(len(read(broker, f"t{one}")) for one in range(3)) == 5001
        assert not findings(broker, "mqtt rules")
        assert not is_stored(broker, SECRET)


def test_a_copy_keeps_its_redaction_without_its_writer_and_beside_its_own_transform(tmp_path):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", {}, mirror_table(centre)) as gateway,
    ):
        deploy_builtin(gateway, "pii", "redact", ON_MIRROR)
        deploy_builtin(gateway, "thin", "downsample", "-i mqtt -o thin --var INTERVAL=1m")
        weaker = "-i thin --on mirror --mirror hq --var FIELDS=photo"
        deploy_builtin(gateway, "own", "redact", weaker)
        gateway.cli("mirror", "pause", "hq")
        publish(gateway.mqtt_port, [MESSAGE])
        wait_until(lambda: read(gateway, "thin"), "the copy")
        gateway.cli("transform", "delete", "thin")
        gateway.stop()
        gateway.start()
        gateway.cli("mirror", "resume", "hq")
        assert_redacted(centre, "mqtt")
        assert_redacted(centre, "thin")
        assert not findings(gateway, "transform pii")


def test_a_moved_transform_and_a_bridges_prefix_are_examined_too(tmp_path):
    def site(rules, topic, prefix):
        keys = {"name": "pii", "builtin": "redact", "on": "ingest", "var.FIELDS": "ssn"}
        inbound = {"filters": ["p/#"], "topic.prefix": prefix, "unredacted": ["*"]}
        bridge = bridge_table(other.mqtt_port, **inbound)
        transform = table("transform", keys | {"input.topic": topic})
        return f'mqtt.rules = "{rules}"\n{transform}{bridge}'

    with Broker(tmp_path / "other") as other, Broker(tmp_path / "gateway") as gateway:
        apply(gateway, site("north/# -> t", "t", "north/"))
        for settings, is_bypass in [
            (site("north/# -> t", "t", "south/"), True),
            (site("north/# -> t", "t", "north/hall-"), False),
            (site("north/# -> a", "a", "north/"), False),
            (split := site("north/p/a -> a; north/# -> b", "a", "north/"), True),
        ]:
            assert ("bypasses" in str(apply(gateway, settings, "--dry-run"))) == is_bypass
        narrow = site("north/p/# -> t", "t", "north/")
        apply(gateway, narrow)
        stripped = apply(gateway, narrow + 'topic.strip = "p/"\n', "--dry-run")
        assert "with the topic.strip of bridge" in str(stripped)
        apply(gateway, site("north/# -> t", "t", "north/"))
        apply(gateway, split)
        publish(gateway.mqtt_port, [MESSAGE])
        gateway.stop()
        gateway.start()
        assert "north/# to topic b" in findings(gateway, "mqtt rules")[0]
