"""A renamed mirror, and a replay that skips offsets, are continued by later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import shutil
import tarfile
from pathlib import Path

import pytest

from support import Broker, site_settings, stored, wait_until
from support.kafka import Connection
from support.secure import table

ARCHIVE = Path(__file__).parent / "mirror-names.tar.xz"


def mirror(name, central, **keys):
    own = {"name": name, "bootstrap": central.bootstrap, "site": "plant", "linger.ms": 0}
    return table("mirror", own | keys)


def values(central):
    with Connection(central.bootstrap) as kafka:
        return b"".join(record.value for record in kafka.read("events"))


def record(directory):
    """The centre has lost `b`. The renamed mirror is paused, and is to send only that again."""
    central = Broker(directory / "centre", stored.KEEP_FOREVER)
    with central, Broker(directory / "gateway", stored.KEEP_FOREVER) as gateway:

        def forward(value, expected):
            gateway.cli("produce", "events", stdin=value)
            wait_until(lambda: values(central) == expected, expected)

        for broker in (central, gateway):
            broker.cli("topic", "create", "events", "--partitions=1")
        site_settings.apply(gateway, mirror("old", central))
        forward("a", b"a")
        central.stop()
        shutil.copytree(central.data_dir, directory / "backup")
        central.start()
        forward("b", b"ab")
        site_settings.apply(gateway, mirror("hq", central, **{"unchecked.topics": ["*"]}))
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("lanes"), "the rename")
        central.stop()
        shutil.rmtree(central.data_dir)
        shutil.copytree(directory / "backup", central.data_dir)
        central.start()
        forward("c", b"ac")
        wait_until(lambda: not stored.mirror_status(gateway, "hq")["lag_records"], "the response")
        gateway.cli("mirror", "pause", "hq")
        gateway.cli("mirror", "replay", "hq", "--topic=events", "--from=lost")
        gateway.stop()
        central.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "gateway/data")
        archive.add(central.data_dir, "centre/data")


@pytest.mark.default
def test_the_renamed_mirror_sends_only_the_lost_record(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    central = Broker(tmp_path / "centre", stored.KEEP_FOREVER)
    with central, Broker(tmp_path / "gateway", stored.KEEP_FOREVER) as gateway:
        assert "unchecked.topics" in site_settings.export(gateway)
        site_settings.apply(gateway, mirror("hq", central))
        gateway.cli("produce", "events", stdin="d")
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("lanes"), "the partition")
        gateway.cli("mirror", "resume", "hq")
        wait_until(lambda: values(central).endswith(b"d"), "the new record")
        assert values(central) == b"acbd"
