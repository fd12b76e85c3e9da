"""Later releases read a rule with a zone and unusual paths (format 1.67).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import json
import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.producers import publish
from support.site_settings import apply
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "extended-rules.tar.xz"
RULE = 'm/# -> meters key={json:ns=2;s=Serial Number} time={json:"t[0]"} zone=Europe/Berlin'
READING = json.dumps({"ns=2;s=Serial Number": "m-17", "t[0]": "2023-11-14T23:13:20"})


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        apply(gateway, f"mqtt.rules = {json.dumps([RULE])}")
        publish(gateway.mqtt_port, [("m/a", READING)])
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.fixture
def gateway(tmp_path):
    unpack(ARCHIVE, tmp_path)
    return Broker(tmp_path, stored.KEEP_FOREVER)


def test_the_rule_still_gives_the_key_and_the_time(gateway):
    with gateway:
        publish(gateway.mqtt_port, [("m/a", READING)])
        shown = gateway.cli("consume", "meters", "-e", "-f", "%k %T\n").stdout
        assert shown.splitlines() == ["m-17 1700000000000"] * 2
