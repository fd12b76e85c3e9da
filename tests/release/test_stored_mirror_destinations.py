"""Format 1.23: earlier destinations in mirror state kind 13, and earlier cursors (kind 17).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from release import stored
from support import Broker, wait_until
from support.kafka import Connection

ARCHIVE = Path(__file__).parent / "mirror-destinations.tar.xz"
MIRROR = """
[[mirror]]
name = "hq"
bootstrap = "{0}"
site = "plant"
topics = "up"
target = "{1}.{{topic}}"
downlink.topics = "down"
downlink.target = "{1}.{{topic}}"
"""


def expect(broker, topic, last):
    def read():
        with Connection(broker.bootstrap) as kafka:
            return [int(record.value) for record in kafka.read(topic)]

    wait_until(lambda: topic in broker.cli("topic", "list").stdout and last in read(), topic)
    assert read() == list(range(last + 1))


def exchange(directory, central, prefix, number, program=None):
    """Sends a number in each direction. The targets with this prefix must have all numbers."""
    tables = MIRROR.format(central.bootstrap, prefix)
    gateway = Broker(directory / "gateway", stored.KEEP_FOREVER, tables)
    gateway.program = program
    central.cli("produce", "down", stdin=f"{number}\n")
    with gateway:
        gateway.cli("produce", "up", stdin=f"{number}\n")
        expect(central, f"{prefix}.up", number)
        expect(gateway, f"{prefix}.down", number)
        gateway.stop()


def record(directory):
    with stored.central_broker(directory) as central:
        exchange(directory, central, "old", 0)
        exchange(directory, central, "new", 1)
        central.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for name in ("gateway/data", "central/data"):
            archive.add(directory / name, name)


@pytest.fixture
def central(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with stored.central_broker(tmp_path) as broker:
        yield broker


@pytest.mark.default
def test_the_earlier_targets_continue(tmp_path, central):
    exchange(tmp_path, central, "old", 2)
