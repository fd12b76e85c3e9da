"""Later releases deliver a backlog by the stored history of the MQTT rules (format 1.22).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, free_port, stored
from support.forwarding import numbered
from support.producers import produce, publish
from support.rules import change, findings, receive, session
from support.secure import table
from support.transforms import deploy_builtin

ARCHIVE = Path(__file__).parent / "mqtt-rules.tar.xz"
LAST_RULES = {"mqtt.rules": "plant/# -> last", "mqtt.publish.rules": "off"}


def gateway_of(directory, settings):
    mirror = {"name": "hq", "bootstrap": f"127.0.0.1:{free_port()}"}
    return Broker(directory, stored.KEEP_FOREVER | settings, table("mirror", mirror))


def record(directory):
    """The numbers 0 to 4 wait for a session, each under other rules."""
    with gateway_of(directory, {}) as gateway:
        deploy_builtin(gateway, "pii", "redact", "-i mqtt --on ingest --var FIELDS=ssn")
        gateway.cli("topic", "create", "orders")
        deploy_builtin(gateway, "out", "keep", "-i orders --on mirror --mirror hq --var FIELDS=a")
        deploy_builtin(gateway, "thin", "downsample", "-i orders -o thin --var INTERVAL=1m")
        session(gateway, "panel", "plant/#").disconnect()
        for number, topic in enumerate(["last", "old", "last"]):
            change(gateway, {"mqtt.rules": f"plant/# -> {topic}"}, "restart")
            publish(gateway.mqtt_port, numbered(number, number + 1))
        rules = {"mqtt.rules": "auto", "mqtt.publish.rules": "orders -> plant/a"}
        change(gateway, rules, "restart")
        produce(gateway, "orders", ["3"])
        change(gateway, LAST_RULES, "restart")
        publish(gateway.mqtt_port, numbered(4, 5))
        gateway.cli("transform", "delete", "thin")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_the_backlog_has_its_order_and_the_bypass_its_warning(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with gateway_of(tmp_path, LAST_RULES) as gateway:
        assert receive(session(gateway, "panel"), 5) == numbered(0, 5)
        assert "bypasses transform pii" in findings(gateway, "mqtt rules")[0]
        deploy_builtin(gateway, "own", "keep", "-i thin --on mirror --mirror hq --var FIELDS=b")
        assert "topic thin is derived from orders" in findings(gateway, "transform out")[0]
