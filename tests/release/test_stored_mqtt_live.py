"""Live delivery is on where a cluster was created with it (format 1.47), and only there.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import json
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


def is_suggested(gateway):
    report = json.loads(gateway.cli("doctor", "--output=json", check=False).stdout)
    return any(check["name"] == "live delivery" for check in report["checks"])


def test_the_applied_key_overrides_the_default_of_a_new_cluster(tmp_path):
    with unpacked(ARCHIVE, tmp_path) as gateway:
        assert not is_live(gateway) and not is_suggested(gateway)
        gateway.cli("site", "rollback", "--to-files")
        assert is_live(gateway) and not is_suggested(gateway)


@pytest.mark.default
def test_an_upgrade_leaves_it_off_and_the_doctor_suggests_it(tmp_path):
    with site_settings.reloadable(unpacked(EARLIER_RELEASE, tmp_path)) as gateway:
        assert not is_live(gateway) and is_suggested(gateway)
        gateway.settings["mqtt.live.delivery"] = True
        assert site_settings.reload(gateway) is None
        assert is_live(gateway)
