"""The mark of a centre that was rebuilt at its address (format 1.63) holds in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import shutil
import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.verification import advised_commands, follow_advice

ARCHIVE = Path(__file__).parent / "replaced-centre.tar.xz"
# The address is in the archive, so it is fixed. No other test uses this host.
HOST, PORT = "127.0.63.1", 19092
ADDRESS = f"{HOST}:{PORT}"
MIRROR = f"""[[mirror]]
name = "hq"
site = "plant"
bootstrap = "{ADDRESS}"
topics = ["events"]
keep.after.mirrored.ms = 0
"""
SHORT_RETENTION = {"log.retention.ms": 500, "log.retention.check.interval.ms": 200}


def centre_of(directory):
    centre = Broker(
        directory / "centre", stored.KEEP_FOREVER | {"kafka.listen": ADDRESS}, host=HOST
    )
    centre.bootstrap, centre.kafka_port = ADDRESS, PORT
    return centre


def values(broker, topic):
    return broker.cli("consume", topic, "-e", "-f", "%v\n", check=False).stdout.split()


def record(directory):
    with (
        centre_of(directory) as centre,
        Broker(directory / "gateway", stored.KEEP_FOREVER, MIRROR) as gateway,
    ):
        gateway.cli("topic", "create", "events", "--partitions=1")
        gateway.cli("produce", "events", stdin="lost\n")
        wait_until(lambda: values(centre, "events") == ["lost"], "the mirror")
        centre.stop()
        shutil.rmtree(centre.data_dir)
        centre.start()
        gateway.cli("produce", "events", stdin="later\n")
        wait_until(lambda: advised_commands(gateway), "the warning")
        wait_until(lambda: values(centre, "events") == ["later"], "the mirror")
        gateway.stop()
        centre.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "gateway/data")
        archive.add(centre.data_dir, "centre/data")


@pytest.mark.default
def test_retention_waits_for_what_the_earlier_cluster_had(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with (
        centre_of(tmp_path) as centre,
        Broker(tmp_path / "gateway", SHORT_RETENTION, MIRROR) as gateway,
    ):
        gateway.cli("topic", "create", "unmirrored")
        gateway.cli("produce", "unmirrored", stdin="expires\n")
        wait_until(lambda: not values(gateway, "unmirrored"), "retention")
        assert "lost" in values(gateway, "events")
        wait_until(lambda: advised_commands(gateway), "the warning")
        follow_advice(gateway)
        wait_until(lambda: "lost" in values(centre, "events"), "the replay")
