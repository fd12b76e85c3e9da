"""A bridge continues at its stored cursor (`F` in `__mqtt_sessions`) in later releases.

`record` and `record_denial` made the archives. They are not run again: the bytes must be old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.forwarding import LimitedBroker, bridge_table, numbered, wait_for_counts
from support.producers import publish

ARCHIVE = Path(__file__).parent / "mqtt-forward.tar.xz"
DENIAL_ARCHIVE = ARCHIVE.with_name("mqtt-denied.tar.xz")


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


def record_denial(directory):
    """A denied topic waits below the cursor, and one of two dead letters has been retried."""
    with LimitedBroker(speaks_5=True) as cloud, gateway_of(directory, cloud) as gateway:
        for payload, limit in [(b"retried", 3), (b"not retried", 7)]:
            gateway.stop()
            gateway.tables = bridge_table(cloud.port, **{"forward.message.max.bytes": limit})
            gateway.start()
            gateway.cli("mqtt", "retry", "cloud")
            publish(gateway.mqtt_port, [("plant/a", payload)])
            wait_for_counts(gateway, dead_letters=1, lag_records=0)
        cloud.is_allowed = lambda topic: topic == "plant/a"
        publish(gateway.mqtt_port, [("plant/b", b"denied"), *numbered(0, 3)])
        wait_for_counts(gateway, messages=4, denied_topics=1)
        gateway.stop()
    with tarfile.open(DENIAL_ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_deferred_topics_retries_and_the_destination_are_remembered(tmp_path):
    with tarfile.open(DENIAL_ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with LimitedBroker() as cloud:
        tables = bridge_table(cloud.port, **{"forward.prefix": "new/"})
        with Broker(tmp_path, stored.KEEP_FOREVER, tables) as gateway:
            wait_for_counts(gateway, messages=1, lag_records=0)
            assert "mqtt replay" in gateway.admin_json("/mqtt")["bridges"][0]["notice"]
            wait_for_counts(gateway, unretried_dead_letters=1)
            gateway.cli("mqtt", "retry", "cloud")
            wait_for_counts(gateway, messages=2, unretried_dead_letters=0)
            assert cloud.first_copies() == [b"denied", b"not retried"]
