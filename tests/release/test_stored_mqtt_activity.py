"""Later releases read the tables of `sluice mqtt topics` (format 1.30).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.activity import departures, sensor, values

ARCHIVE = Path(__file__).parent / "mqtt-activity.tar.xz"


def record(directory):
    """The client is connected at the end, so its entry has no age at which it would expire."""
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        sensor(gateway, "pump", [("plant/pump", "1"), ("plant/pump", "2")]).close()
        values(gateway)
        gateway.cli("topic", "trim", "mqtt", "--offset", "1")
        gateway.stop()
        gateway.start()
        client = sensor(gateway, "pump", [])
        wait_until((gateway.data_dir / "activity/clients.0").exists, "the second file")
        values(gateway)
    client.close()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_the_topic_has_its_rate_and_the_client_is_known(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as gateway:
        (topic,) = gateway.admin_json("/mqtt/topics")["topics"]
        # The log has one message left, which gives no interval.
        assert topic["value"] == "2" and topic["interval_ms"] is not None
        assert departures(gateway) == {"pump": "not back after a broker failure"}
