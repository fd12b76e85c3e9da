"""Later releases read the partitions that were found for MQTT sessions (format 1.43).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored
from support.producers import publish
from support.rules import receive, session

ARCHIVE = Path(__file__).parent / "mqtt-found-partitions.tar.xz"
SETTINGS = stored.KEEP_FOREVER | {"mqtt.rules": "plant/+/# -> plant.{1}"}


def record(directory):
    """One alarm is stored as found, and one lies above the stored position of its partition."""
    with Broker(directory, SETTINGS) as gateway:
        publish(gateway.mqtt_port, [(f"plant/{number}/alarm", b"old") for number in range(10)])
        session(gateway, "pager", "plant/+/alarm").disconnect()
        publish(gateway.mqtt_port, [("plant/3/alarm", b"found")])
        session(gateway, "other", "plant/+/none").disconnect()
        publish(gateway.mqtt_port, [("plant/4/alarm", b"unscanned")])
        gateway.kill()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_the_found_partitions_and_the_positions_hold(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, SETTINGS) as gateway:
        pager = session(gateway, "pager")
        expected = [("plant/3/alarm", b"found"), ("plant/4/alarm", b"unscanned")]
        assert sorted(receive(pager, 2)) == expected and pager.is_quiet()
