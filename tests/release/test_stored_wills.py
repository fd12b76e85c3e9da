"""Stored wills and the partition count of MQTT messages (format 1.6) hold in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection
from support.mqtt5_client import Client5
from support.mqtt_client import Client

ARCHIVE = Path(__file__).parent / "mqtt-wills.tar.xz"
PROPERTIES = {"content_type": "text/plain", "user_property": [("site", "north")]}
TANKS = [f"tank/{number}" for number in range(8)]


def record(directory):
    """Two clients are connected at the stop, a third has left, and `mqtt` has grown."""
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        stored.publish(broker, "first", "creates the topic")
        broker.cli("topic", "alter", "mqtt", "--partitions", "3")
        Client(broker.mqtt_port, "polite", will=("status/polite", "gone", 1, True)).disconnect()
        clients = [
            Client(broker.mqtt_port, "old", will=("status/old", "gone", 1, True)),
            Client5(broker.mqtt_port, "new", will=("status/new", "lost", 1, PROPERTIES)),
        ]
        assert [client.code for client in clients] == [0, 0]
        broker.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_stored_wills_are_published_and_added_partitions_stay_unused(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    settings = {**stored.KEEP_FOREVER, "mqtt.will.grace.ms": 1000}
    with Broker(tmp_path, settings) as broker, Connection(broker.bootstrap) as kafka:
        for topic in TANKS:
            stored.publish(broker, topic, "x")
        wait_until(lambda: len(kafka.read("mqtt")) >= len(TANKS) + 3, "the wills")
        found = {one.key.decode(): one for one in kafka.read("mqtt")}
        assert set(found) == {"first", "status/old", "status/new", *TANKS}
        assert (found["status/old"].value, found["status/new"].value) == (b"gone", b"lost")
        assert {b"text/plain", b"north"} <= {value for _, value in found["status/new"].headers}
        wait_until(lambda: broker.admin_json("/mqtt")["retained_messages"] == 1, "retaining")
