"""Later releases keep the options of publish rules, and the notes of a downlink (format 1.53).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
import time
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.device_commands import RULE, TOPIC, commands_until, held_count, mirror_table, send
from support.producers import deliver
from support.rules import session

ARCHIVE = Path(__file__).parent / "rule-options.tar.xz"


def apply(gateway, tables=""):
    site = gateway.data_dir.with_name("site.toml")
    site.write_text(f'[mqtt]\npublish.rules = ["{RULE} topic=rule"]\n{tables}')
    gateway.cli("site", "apply", site)


def record(directory):
    """A command waits under a removed rule, and the centre has no topic of commands yet."""
    settings = stored.KEEP_FOREVER | {
        "mqtt.publish.rules": f"{RULE}; local -> cmd/valve topic=rule"
    }
    with (
        Broker(directory / "centre") as centre,
        Broker(directory, settings, mirror_table(centre.bootstrap, topics=[])) as gateway,
    ):
        gateway.cli("topic", "create", "local")
        session(gateway, "valve", "cmd/valve").disconnect()
        deliver(gateway, "local", [b"waiting"], headers={"mqtt.topic": b"horn"})
        time.sleep(2)
        apply(gateway)
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.fixture
def gateway(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    return Broker(tmp_path, stored.KEEP_FOREVER)


@pytest.mark.default
def test_the_option_holds_and_the_note_knows_its_directory(tmp_path, gateway):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TOPIC)
        send(centre, "first")
        with gateway:
            valve = session(gateway, "valve")
            assert commands_until(valve, "waiting") == ["waiting"]
            apply(gateway, mirror_table(centre.bootstrap, topics=[]))
            wait_until(lambda: held_count(gateway) == 1, "a copy to hold the first command")
