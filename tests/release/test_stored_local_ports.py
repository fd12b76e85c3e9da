"""The marker says whether a node with logins keeps its ports without one (format 1.71).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import json
import tarfile

import pytest
from record_directories import without_owner

from support import Broker, run_sluice
from support.rebuilds import marker
from support.secure import table
from support.stored_cluster import HERE, unpack

ARCHIVE = HERE / "local-ports.tar.xz"
LOGIN = table("listener", {"name": "plant", "listen": "127.0.0.1:0", "authentication": "sasl"})


def record(directory):
    """Both begin as the data of an older release, and only `kept` has a login at its upgrade."""
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for name, tables in (("kept", LOGIN), ("closed", "")):
            unpack(HERE / "served-listeners.tar.xz", directory / name)
            with Broker(directory / name, {}, tables) as broker:
                broker.stop()
            archive.add(broker.data_dir, f"{name}/data", filter=without_owner)


def default_ports(broker):
    """What the next start would make of the two keys if they were not set."""
    file = broker.config_file.with_name("defaults.toml")
    file.write_text(f'data.dir = "{broker.data_dir}"\nadmin.listen = "off"\n{LOGIN}')
    shown = json.loads(run_sluice("config", "show", "--config", file, "--output=json").stdout)
    values = {row["key"]: row.get("effective") or row["value"] for row in shown["settings"]}
    return [values["kafka.listen"], values["mqtt.listen"]]


@pytest.mark.parametrize(
    ("name", "ports"),
    [("kept", ["127.0.0.1:9092", "127.0.0.1:1883"]), ("closed", ["off", "off"])],
)
def test_a_stored_directory_decides_on_the_ports(tmp_path, name, ports):
    unpack(ARCHIVE, tmp_path)
    broker = Broker(tmp_path / name, {}, LOGIN)
    assert default_ports(broker) == ports
    with broker:
        assert broker.cli("consume", "readings", "-e", "-f", "%v").stdout == "21.5"
    assert marker(broker)["local.ports"] == name
    assert default_ports(broker) == ports
