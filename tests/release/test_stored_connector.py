"""Later releases keep keys from the payload, wide mappings and desired state (format 1.54).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.keyed_topic import RULE, TOPIC, as_by_java, mirror_to, placed, publish_round
from support.producers import produce
from support.rules import receive, session

ARCHIVE = Path(__file__).parent / "connector.tar.xz"
PARTITION_COUNT = 70


def apply(gateway, centre):
    site = gateway.data_dir.with_name("site.toml")
    rules = f'rules = ["{RULE}"]\npublish.rules = ["settings -> set/{{key}} retain=true"]'
    site.write_text(f"[mqtt]\n{rules}\n{mirror_to(centre, partitions='key', rekey=True)}")
    gateway.cli("site", "apply", site)


def record(directory):
    """The first round has left, and the second one waits. The mirror is paused."""
    with Broker(directory / "centre") as centre, Broker(directory, stored.KEEP_FOREVER) as gateway:
        centre.cli("topic", "create", TOPIC, "--partitions", PARTITION_COUNT)
        apply(gateway, centre)
        gateway.cli("topic", "create", "settings", "-c", "cleanup.policy=compact")
        produce(gateway, "settings", ["60", "45"], key=b"boiler")
        publish_round(gateway, 1)
        placed(centre, 1)
        gateway.cli("mirror", "pause", "hq")
        publish_round(gateway, 2)
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.fixture
def gateway(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    return Broker(tmp_path, stored.KEEP_FOREVER)


def test_the_rules_and_all_lanes_continue(tmp_path, gateway):
    with Broker(tmp_path / "centre") as centre, gateway:
        assert receive(session(gateway, "boiler", "set/#"), 1) == [("set/boiler", b"45")]
        publish_round(gateway, 3)
        centre.cli("topic", "create", TOPIC, "--partitions", PARTITION_COUNT)
        apply(gateway, centre)
        gateway.cli("mirror", "resume", "hq")
        assert placed(centre, 2) == placed(centre, 3) == as_by_java(PARTITION_COUNT)
