"""Later releases know for which rules a bridge has sent the desired values (format 1.61).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored, wait_until
from support.desired_state import COMPACT, SETTINGS, TOPIC, write
from support.forwarding import LimitedBroker, bridge_table, wait_for_counts
from support.transforms import read

ARCHIVE = Path(__file__).parent / "bridge-desired-rules.tar.xz"


def forward_a_value(gateway, value):
    with LimitedBroker() as cloud:
        gateway.stop()
        gateway.tables = bridge_table(cloud.port, forward=["#"])
        gateway.start()
        write(gateway, "boiler", value)
        wait_until(lambda: value.encode() in cloud.first_copies(), "the value")
        wait_for_counts(gateway, lag_records=0)
        gateway.stop()


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER | SETTINGS) as gateway:
        gateway.cli("topic", "create", TOPIC, *COMPACT)
        forward_a_value(gateway, "45")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def stored_rules(gateway):
    records = read(gateway, "__mqtt_sessions")
    return [record.offset for record in records if b"set/" in (record.value or b"")]


def test_the_stored_rule_counts_as_unchanged(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER | SETTINGS) as gateway:
        [offset] = stored_rules(gateway)
        forward_a_value(gateway, "50")
        gateway.start()
        assert stored_rules(gateway) == [offset]
