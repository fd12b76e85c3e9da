"""Later releases keep the times of devices (format 1.59) and the start of readers (1.60).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, free_port, stored, wait_until
from support.forwarding import LimitedBroker, bridge_table
from support.producers import publish
from support.secure import table
from support.site_settings import apply
from support.stored_cluster import unpack

ARCHIVE = Path(__file__).parent / "sources.tar.xz"


def site(bootstrap, mqtt_port):
    mirror = table("mirror", {"name": "hq", "bootstrap": bootstrap, "start": "latest"})
    bridge = bridge_table(mqtt_port, **{"forward.start": "latest"})
    return 'mqtt.rules = "plant/# -> mqtt time={json:ts}"\n' + mirror + bridge


def record(directory):
    """The first reading is left out, and the second one waits."""
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        publish(gateway.mqtt_port, [("plant/a", "old")])
        apply(gateway, site(f"127.0.0.1:{free_port()}", free_port()), "--force")
        publish(gateway.mqtt_port, [("plant/a", '{"ts":1700000000}')])
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.fixture
def gateway(tmp_path):
    unpack(ARCHIVE, tmp_path)
    return Broker(tmp_path, stored.KEEP_FOREVER)


def test_only_the_waiting_reading_leaves_with_its_time(tmp_path, gateway):
    with (
        Broker(tmp_path / "centre", stored.KEEP_FOREVER) as centre,
        LimitedBroker() as cloud,
        gateway,
    ):
        apply(gateway, site(centre.bootstrap, cloud.port))
        consume = ("consume", "mqtt", "-e", "-f", "%T\n")
        times = wait_until(lambda: centre.cli(*consume, check=False).stdout, "the reading")
        assert times.split() == ["1700000000000"]
        assert wait_until(cloud.first_copies, "the message") == [b'{"ts":1700000000}']
