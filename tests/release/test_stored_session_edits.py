"""Later releases read the edits of a session, and the replaced MQTT rules (format 1.38).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import re
import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, stored
from support.producers import publish
from support.rules import change, receive, session

ARCHIVE = Path(__file__).parent / "mqtt-session-edits.tar.xz"
LAST_RULES = {"mqtt.rules": "plant/# -> last"}


def record(directory):
    """A valve has a backlog under earlier rules. A flow's last filter is stored only as an edit."""
    with Broker(directory, stored.KEEP_FOREVER | {"mqtt.rules": "plant/+ -> plant.{1}"}) as gateway:
        publish(gateway.mqtt_port, [("other", b"0")])
        session(gateway, "valve", "plant/3").disconnect()
        publish(gateway.mqtt_port, [(f"plant/{number}", b"1") for number in range(8)])
        change(gateway, LAST_RULES, "restart")
        flow = session(gateway, "flow", "other")
        flow.subscribe(2, *((f"unused/{number}", 1) for number in range(100)))
        time.sleep(2)
        publish(gateway.mqtt_port, [("other", b"acknowledged")])
        flow.message()
        time.sleep(2)
        flow.subscribe(3, ("edited", 1))
        gateway.kill()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_the_edit_and_the_replaced_rules_hold(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER | LAST_RULES) as gateway:
        publish(gateway.mqtt_port, [("edited", b"2"), ("plant/3", b"2")])
        assert receive(session(gateway, "flow"), 1) == [("edited", b"2")]
        assert receive(session(gateway, "valve"), 2) == [("plant/3", b"1"), ("plant/3", b"2")]
        # The topics of the other devices would exceed the valve's own four partitions.
        pattern = r'high_water_bytes\{.*budget="mqtt_sources"\} (\d+)'
        assert set(re.findall(pattern, gateway.metrics().text)) == {"0"}
