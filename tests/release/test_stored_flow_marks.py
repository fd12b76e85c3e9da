"""Later releases know which fields have worked, and which topics have readings (format 1.68).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.activity import report, sensor
from support.flows import wait_for_flow, wait_for_mark
from support.producers import publish

ARCHIVE = Path(__file__).parent / "flow-marks.tar.xz"
SETTINGS = stored.KEEP_FOREVER | {"mqtt.rules": "meters/# -> readings key={json:id}"}


def record(directory):
    with Broker(directory, SETTINGS) as gateway:
        sensor(gateway, "hub", [("meters/7", '{"id":7}')] * 5).close()
        wait_for_mark(gateway)
        report(gateway)
        gateway.cli("topic", "trim", "readings", "--offset", "4")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_a_field_that_has_worked_draws_no_warning(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, SETTINGS) as gateway:
        # The log has one message left, which gives no interval.
        [topic] = report(gateway)["topics"]
        assert topic["interval_ms"] is not None
        publish(gateway.mqtt_port, [("meters/hub", "online")] * 150)
        wait_for_flow(gateway, "rule", "meters", missed=150, state="ok")
