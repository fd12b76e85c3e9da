"""Later releases know which publish rules a bridge has to finish (format 1.56).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored, wait_until
from support.forwarding import LimitedBroker, bridge_table
from support.producers import produce, publish
from support.rules import change

ARCHIVE = Path(__file__).parent / "bridge-rules.tar.xz"


def record(directory):
    """One rule ends before the bridge exists, and one later. Neither topic has a cursor."""
    settings = stored.KEEP_FOREVER | {"mqtt.publish.rules": "earlier -> plant/a"}
    with LimitedBroker() as cloud, Broker(directory, settings) as gateway:
        publish(gateway.mqtt_port, [("plant/a", b"first")])
        gateway.cli("topic", "create", "earlier")
        produce(gateway, "earlier", ["earlier"])
        change(gateway, {"mqtt.publish.rules": "later -> plant/a"}, "restart")
        gateway.stop()
        gateway.tables = bridge_table(cloud.port)
        gateway.start()
        wait_until(lambda: cloud.arrivals, "the first message")
        gateway.stop()
        gateway.tables = ""
        gateway.start()
        gateway.cli("topic", "create", "later")
        produce(gateway, "later", ["later"])
        change(gateway, {"mqtt.publish.rules": "off"}, "restart")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_the_bridge_finishes_only_the_later_rule(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with LimitedBroker() as cloud, Broker(tmp_path, stored.KEEP_FOREVER, bridge_table(cloud.port)):
        wait_until(lambda: cloud.arrivals, "the message")
    assert [arrival.payload for arrival in cloud.arrivals] == [b"later"]
