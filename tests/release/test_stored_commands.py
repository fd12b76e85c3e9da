"""Later releases keep held commands and the expiries of publish rules (format 1.48).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.device_commands import (
    RULE,
    TOPIC,
    commands_until,
    held_count,
    mirror_table,
    send,
    wait_for_position,
)
from support.producers import produce
from support.rules import change, session

ARCHIVE = Path(__file__).parent / "held-commands.tar.xz"


def record(directory):
    """`open` is held, and `stale` waits for the valve under a removed rule with an expiry."""
    with Broker(directory / "centre") as centre:
        centre.cli("topic", "create", TOPIC)
        send(centre, "open")
        settings = stored.KEEP_FOREVER | {
            "mqtt.publish.rules": f"{RULE}; local -> cmd/valve expiry=1s"
        }
        with Broker(directory, settings, mirror_table(centre.bootstrap)) as gateway:
            wait_for_position(centre, 1)
            gateway.cli("topic", "create", "local")
            session(gateway, "valve", "cmd/valve").disconnect()
            produce(gateway, "local", ["stale"])
            gateway.tables = ""
            change(gateway, {"mqtt.publish.rules": RULE}, "restart")
            site = directory / "site.toml"
            site.write_text(f'[mqtt]\npublish.rules = ["{RULE} expiry=36500d"]\n')
            gateway.cli("site", "apply", site)
            gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_a_held_command_can_be_delivered_and_an_expired_one_is_not(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER | {"mqtt.publish.rules": RULE}) as gateway:
        valve = session(gateway, "valve")
        assert held_count(gateway, "--deliver") == 1
        assert commands_until(valve, "open") == ["open"]
        assert gateway.admin_json("/mqtt")["deliveries_expired"] == 1
