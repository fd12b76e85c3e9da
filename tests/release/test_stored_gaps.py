"""Later releases read the gaps of an MQTT session (format 1.52).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, stored
from support.live import payloads, publisher, stalled, store, subscriber
from support.mqtt_client import Client

ARCHIVE = Path(__file__).parent / "mqtt-gaps.tar.xz"


def record(gateway):
    """A valve gets two commands during a stall, and leaves. The gateway runs on a faulty disk."""
    switch = publisher(gateway, "other")
    watcher = subscriber(gateway, "other")
    valve = Client(gateway.mqtt_port, "valve", clean=False)
    valve.subscribe(1, ("valve", 1))
    with stalled(gateway):
        for number in (1, 2):
            switch.publish("valve", "done", 1, number)
            valve.message()
            switch.publish("other", "-")
            watcher.message()
        valve.disconnect()
        time.sleep(5)
    store(publisher(gateway), "valve", "waiting")
    gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.settings["data.dir"], "data")


@pytest.mark.default
def test_the_session_gets_only_the_messages_outside_its_gaps(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER) as gateway:
        store(publisher(gateway), "valve", "new")
        valve = Client(gateway.mqtt_port, "valve", clean=False)
        assert payloads(valve, 2) == ["waiting", "new"]
