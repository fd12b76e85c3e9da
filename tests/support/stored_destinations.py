"""A stored directory whose mirror has had several destinations."""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection

ARCHIVE = Path(__file__).parents[1] / "release" / "mirror-destinations.tar.xz"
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


@pytest.fixture
def central(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with stored.central_broker(tmp_path) as broker:
        yield broker
