"""Later releases continue a renamed bridge (format 1.74), and know that a session was made with
the password file (format 1.75).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored, wait_until
from support.forwarding import LimitedBroker, bridge_table, wait_for_counts
from support.mqtt_client import Client
from support.producers import publish

ARCHIVE = Path(__file__).parent / "bridge-names.tar.xz"


def gateway_with_passwords(directory):
    gateway, file = Broker(directory, stored.KEEP_FOREVER), directory / "passwords"
    gateway.cli("mqtt", "password", file, "ada", stdin="secret\n")
    gateway.settings |= {"mqtt.password.file": str(file), "mqtt.anonymous": True}
    return gateway


def forward(gateway, cloud, name, payload):
    gateway.tables = bridge_table(cloud.port, name=name)
    with gateway:
        publish(gateway.mqtt_port, [("plant/a", payload)])
        wait_until(lambda: payload in cloud.first_copies(), "the message")
        wait_for_counts(gateway, lag_records=0)
        gateway.stop()


def record(directory):
    gateway = gateway_with_passwords(directory)
    with gateway:
        device = Client(gateway.mqtt_port, "boiler", clean=False, user="ada", password="secret")
        device.subscribe(1, ("boiler", 1))
        device.disconnect()
        gateway.stop()
    with LimitedBroker() as cloud:
        forward(gateway, cloud, "cloud", b"1")
        forward(gateway, cloud, "central", b"2")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_the_renamed_bridge_continues_and_the_session_needs_a_login(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="tar")
    gateway = gateway_with_passwords(tmp_path)
    with LimitedBroker() as cloud:
        # The address is new, so only the stored name leads to the positions.
        forward(gateway, cloud, "central", b"3")
        assert cloud.first_copies() == [b"3"]
        with gateway:
            assert Client(gateway.mqtt_port, "boiler").code == 5
