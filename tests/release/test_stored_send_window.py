"""A stored send window, with deliveries of QoS 2 half way, resumes in every later release.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import struct
import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.mqtt_client import PUBCOMP, PUBLISH, PUBREC, PUBREL, packet, string

ARCHIVE = Path(__file__).parent / "mqtt-send-window.tar.xz"


def record(directory):
    """Of three deliveries the first is complete, the second released, the third only sent."""
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        reader, publisher = stored.mqtt(broker, "reader", clean=False), stored.mqtt(broker, "p")
        assert reader.subscribe(1, ("valve", 2)) == [2]
        for number in (1, 2, 3):
            publisher.publish("valve", str(number), 2, number)
            publisher.expect(PUBREC, number)
            assert reader.message(acknowledge=False)[4] == number
        reader.send(packet(PUBREC << 4, struct.pack(">H", 1)))
        reader.expect(PUBREL, 1)
        reader.send(packet(PUBCOMP << 4, struct.pack(">H", 1)))
        reader.send(packet(PUBREC << 4, struct.pack(">H", 2)))
        reader.expect(PUBREL, 2)
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_deliveries_with_qos_2_resume_where_they_were(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as broker:
        reader = stored.mqtt(broker, "reader", clean=False)
        reader.expect(PUBREL, 2)
        assert reader.receive() == (PUBLISH, 0b1100, string("valve") + b"\0\x033")
        stored.publish(broker, "valve", "4")
        assert reader.message()[1] == b"4"
