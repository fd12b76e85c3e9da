"""Later releases keep `mqtt.events.topic`, and read the roster of its clients (format 1.58).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import json
import tarfile
from functools import partial
from pathlib import Path

import pytest

from support import Broker, site_settings, stored, wait_until
from support.connection_events import TOPIC, expect, records
from support.mqtt_client import Client

ARCHIVE = Path(__file__).parent / "connection-events.tar.xz"


def record(directory):
    """The broker has crashed, and only the roster knows that `boiler` was connected."""
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        site_settings.apply(gateway, f'mqtt.events.topic = "{TOPIC}"')
        boiler = Client(gateway.mqtt_port, "boiler", user="ada")
        wait_until(partial(records, gateway, "__mqtt_sessions"), "the checkpoint")
        gateway.cli("topic", "trim", TOPIC, "--offset", 1)
        gateway.kill()
        boiler.close()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.fixture
def gateway(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    return Broker(tmp_path, stored.KEEP_FOREVER)


@pytest.mark.default
def test_the_stored_roster_ends_its_connection(gateway):
    with gateway:
        expect(partial(records, gateway), {"boiler": ["broker_stop"]})
        value = json.loads(records(gateway)[0].value)
        assert (value["user"], value["listener"]) == ("ada", "mqtt.listen")
