"""Live delivery is on unless the settings say otherwise, with or without the entry of format 1.47.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, site_settings, stored

ARCHIVE = Path(__file__).parent / "mqtt-live.tar.xz"
EARLIER_RELEASE = Path(__file__).parent / "mqtt-activity.tar.xz"


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        site_settings.apply(gateway, "mqtt.live.delivery = false")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def unpacked(path, directory):
    with tarfile.open(path) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(directory)
    return Broker(directory, stored.KEEP_FOREVER | {"storage.flash": "on"})


def is_live(gateway):
    return gateway.admin_json("/mqtt")["live_delivery"]


def test_the_applied_key_overrides_the_default(tmp_path):
    with unpacked(ARCHIVE, tmp_path) as gateway:
        assert not is_live(gateway)
        gateway.cli("site", "rollback", "--to-files")
        assert is_live(gateway)


@pytest.mark.default
def test_a_directory_without_the_entry_has_the_same_default(tmp_path):
    with site_settings.reloadable(unpacked(EARLIER_RELEASE, tmp_path)) as gateway:
        assert is_live(gateway)
        for value, expected in [(False, False), ("auto", True)]:
            gateway.settings["mqtt.live.delivery"] = value
            assert site_settings.reload(gateway) is None
            assert is_live(gateway) == expected
