"""Later releases keep the counts of refused messages (format 1.76).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored
from support.producers import publish

ARCHIVE = Path(__file__).parent / "refusals.tar.xz"


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        publish(gateway.mqtt_port, [("$SYS/a", b"1")] * 3)
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_new_refusals_add_to_the_stored_count(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="tar")
    with Broker(tmp_path, stored.KEEP_FOREVER) as gateway:
        publish(gateway.mqtt_port, [("$SYS/a", b"1")])
        [row] = gateway.admin_json("/losses")["losses"]
        assert (row["reader_kind"], row["cause"], row["records"]) == ("mqtt_user", "invalid", 4)
