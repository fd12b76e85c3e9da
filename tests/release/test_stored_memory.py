"""Later releases keep the memory that the MQTT home has recorded (format 1.70).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest
from record_directories import without_owner

from support import Broker, pool, stored, wait_until

ARCHIVE = Path(__file__).parent / "mqtt-memory.tar.xz"
SETTINGS = stored.KEEP_FOREVER | {"memory": "48Mi"}


def record(directory):
    """400 sensors without sessions were connected."""
    with Broker(directory, SETTINGS) as gateway:
        sensors = pool.connect_devices(gateway, [f"sensor-{number}" for number in range(400)])
        catalog = gateway.data_dir / "sluice.catalog"
        wait_until(lambda: b"\x06memory" in catalog.read_bytes(), "the record")
        gateway.stop()
        pool.close_all(sensors.values())
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data", filter=without_owner)


@pytest.mark.default
def test_the_memory_of_the_sensors_is_kept_at_the_start(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path / "stored")
    with Broker(tmp_path / "new", SETTINGS) as new, Broker(tmp_path / "stored", SETTINGS) as old:
        assert pool.free(new) - pool.free(old) > 1_000_000
