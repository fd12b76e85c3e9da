"""A bridge continues at its stored cursor (`F` in `__mqtt_sessions`) in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest
import stored

from support import Broker
from support.forwarding import LimitedBroker, bridge_table, numbered, publish, wait_for_counts

ARCHIVE = Path(__file__).parent / "mqtt-forward.tar.xz"


def gateway_of(directory, cloud):
    return Broker(directory, stored.KEEP_FOREVER, bridge_table(cloud.port))


def record(directory):
    """Three messages are forwarded, and two more wait."""
    with LimitedBroker() as cloud, gateway_of(directory, cloud) as gateway:
        publish(gateway.mqtt_port, numbered(0, 3))
        wait_for_counts(gateway, messages=3)
        cloud.is_up = False
        publish(gateway.mqtt_port, numbered(3, 5))
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_only_the_waiting_messages_are_forwarded(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with LimitedBroker() as cloud, gateway_of(tmp_path, cloud) as gateway:
        wait_for_counts(gateway, messages=2, lag_records=0)
        assert cloud.first_copies() == [b"3", b"4"]
