"""The marker names the features that a directory requires (1.45).

`record` made the archive. It adds the name `invented-feature` itself, because no release has that
feature.
"""

import json
import shutil
import tarfile
from pathlib import Path

import pytest

from support import Broker, free_port, run_sluice, stored
from support.producers import publish
from support.rebuilds import last_line, set_features
from support.site_settings import apply
from support.stored_cluster import unpack
from support.transforms import read, texts

ARCHIVE = Path(__file__).parent / "required-features.tar.xz"
MARKERS = ["sluice.meta", "sluice.identity"]
UNKNOWN = "requires features that this release does not have (invented-feature)"


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        apply(gateway, 'mqtt.rules = "plant/# -> invented"\n')
        publish(gateway.mqtt_port, [("plant/1", b"21.5")])
        gateway.stop()
    set_features(gateway, "invented-feature")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


@pytest.fixture
def gateway(tmp_path):
    """A stopped broker with the stored directory."""
    unpack(ARCHIVE, tmp_path)
    broker = Broker(tmp_path, stored.KEEP_FOREVER)
    yield broker
    broker.__exit__()


def formats(broker):
    return {(broker.data_dir / name).read_text().splitlines()[1] for name in MARKERS}


def flip_bit_in_list(file):
    content = bytearray(file.read_bytes())
    content[content.index(b"+") + 1] ^= 1
    file.write_bytes(content)


def snapshot(broker):
    paths = [broker.data_dir, *broker.data_dir.rglob("*")]
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in paths}


def refusal(broker, *flags):
    """The last line of a start that must fail and change nothing."""
    before = snapshot(broker)
    assert broker.try_start(*flags) == 2, broker.log()
    assert snapshot(broker) == before
    return last_line(broker)


def test_an_unknown_feature_stops_a_start_and_nothing_changes(gateway):
    assert formats(gateway) == {"format=1+invented-feature"}
    (gateway.data_dir / "sluice.lock").unlink()
    assert UNKNOWN in refusal(gateway)
    address = f"127.0.0.1:{free_port()}"
    assert UNKNOWN in refusal(gateway, "--seeds", address, "--rpc-listen", address)
    flip_bit_in_list(gateway.data_dir / "sluice.meta")
    assert UNKNOWN in refusal(gateway)


def test_doctor_advises_the_newer_release_and_no_other_directory(gateway):
    arguments = ["--config", gateway.write_config(), "--data-dir", gateway.data_dir]
    report = run_sluice("doctor", *arguments, "--output=json", check=False).stdout
    (finding,) = [check for check in json.loads(report)["checks"] if UNKNOWN in check["detail"]]
    assert "start that release" in finding["advice"]


def test_a_member_is_neither_repaired_nor_rebuilt(make_cluster):
    node = make_cluster().nodes[2]
    node.stop()
    set_features(node, "held-topics+invented-feature")
    flip_bit_in_list(node.data_dir / "sluice.meta")
    shutil.rmtree(node.data_dir / "journal")
    assert UNKNOWN in refusal(node)


@pytest.mark.parametrize("damaged", MARKERS)
def test_an_earlier_feature_opens_despite_damage_and_gives_way_to_one_name(gateway, damaged):
    set_features(gateway, "held-topics+module-hashes")
    flip_bit_in_list(gateway.data_dir / damaged)
    gateway.start()
    assert texts(read(gateway, "invented")) == ["21.5"]
    assert formats(gateway) == {"format=3+extended-rules"}


def test_a_new_directory_names_the_feature_that_releases_before_0_8_0_refuse(tmp_path):
    with Broker(tmp_path) as broker:
        assert formats(broker) == {"format=3+extended-rules"}
