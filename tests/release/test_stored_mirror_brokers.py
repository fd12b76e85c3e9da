"""The stored addresses of the centre's brokers (format 1.62) hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.producers import produce
from support.transforms import read, read_until

ARCHIVE = Path(__file__).parent / "mirror-brokers.tar.xz"
# The addresses are in the archive, so they are fixed. No other test uses these hosts.
PORT = 19092
RETIRED, STORED = f"127.0.62.1:{PORT}", f"127.0.62.2:{PORT}"
MIRROR = f'[[mirror]]\nname = "hq"\nsite = "plant"\nbootstrap = "{RETIRED}"\ntopics = ["events"]\n'
KIND_BROKERS = 18


def centre_at(directory, address):
    addresses = {"kafka.listen": address, "kafka.advertise": STORED}
    host = address.partition(":")[0]
    centre = Broker(directory / "centre", stored.KEEP_FOREVER | addresses, host=host)
    centre.bootstrap, centre.kafka_port = address, PORT
    return centre


def gateway_of(directory):
    return Broker(directory / "gateway", stored.KEEP_FOREVER, MIRROR)


def record(directory):
    with centre_at(directory, RETIRED) as centre, gateway_of(directory) as gateway:
        gateway.cli("topic", "create", "events", "--partitions=1")
        produce(gateway, "events", ["waiting"])
        wait_until(lambda: STORED in gateway.log(), "an attempt to reach the leader")
        wait_until(
            lambda: any(one.key[1] == KIND_BROKERS for one in read(gateway, "__sluice_mirror")),
            "the addresses",
        )
        gateway.stop()
        centre.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "gateway/data")
        archive.add(centre.data_dir, "centre/data")


@pytest.mark.default
def test_the_mirror_finds_its_centre_at_the_stored_address(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with centre_at(tmp_path, STORED) as centre, gateway_of(tmp_path):
        assert read_until(centre, "events", "waiting") == ["waiting"]
