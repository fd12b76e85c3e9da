"""A stored directory whose mirror has receipts."""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection

ARCHIVE = Path(__file__).parents[1] / "release" / "mirror-receipts.tar.xz"
MIRROR = """[[mirror]]
name = "hq"
bootstrap = "{}"
site = "plant"
target = "{{topic}}"
linger.ms = 0
"""
DAY_MS = 86_400_000
TOPICS = ("lost", "ahead", "slow")


def gateway_of(directory, link):
    return Broker(directory / "gateway", stored.KEEP_FOREVER, MIRROR.format(link.bootstrap))


def read(broker, topic):
    with Connection(broker.bootstrap) as kafka:
        return kafka.read(topic)


def lanes(gateway, field):
    found = stored.mirror_status(gateway, "hq").get("lanes", [])
    return {lane["topic"]: lane[field] for lane in found}


def wait_for_cursors(gateway, *cursors):
    expected = dict(zip(TOPICS, cursors, strict=True))
    wait_until(lambda: lanes(gateway, "cursor") == expected, f"the cursors {expected}")


@pytest.fixture
def central(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with stored.central_broker(tmp_path) as broker:
        yield broker


def shifts_in_days(gateway, central):
    pairs = [(read(central, topic)[1], read(gateway, topic)[1]) for topic in TOPICS[1:]]
    return [round((sent.timestamp - own.timestamp) / DAY_MS) for sent, own in pairs]
