"""The registration of a private topic that was forwarded by its name (format 1.33) holds in later
releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until

ARCHIVE = Path(__file__).parent / "mirror-named-topics.tar.xz"
MIRROR = '[[mirror]]\nname = "hq"\nsite = "plant"\nbootstrap = "{}"\ntopics = ["{}"]\n'


def gateway_of(directory, central, pattern):
    return Broker(directory, stored.KEEP_FOREVER, MIRROR.format(central.bootstrap, pattern))


def record(directory):
    with (
        stored.central_broker(directory) as central,
        gateway_of(directory, central, "connect-configs") as gateway,
    ):
        compact = "--config=cleanup.policy=compact"
        gateway.cli("topic", "create", "connect-configs", "--partitions=1", compact)
        gateway.cli("produce", "connect-configs", "--key", "connector-a", stdin="{}\n")
        wait_until(lambda: stored.mirror_status(gateway, "hq").get("records"), "the record")
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.mark.default
def test_a_wildcard_does_not_continue_a_topic_that_was_named(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with stored.central_broker(tmp_path) as central, gateway_of(tmp_path, central, "*") as gateway:
        status = wait_until(lambda: stored.mirror_status(gateway, "hq"), "the mirror")
        assert [row["topic"] for row in status["left_out"]] == ["connect-configs"]
        forget = ("mirror", "forget", "hq")
        wait_until(lambda: gateway.cli(*forget, check=False).returncode == 0, "the orphan")
