"""A later release starts without the files of a listener that has served (format 2.5).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile

from record_directories import without_owner

from support import Broker, run_sluice, wait_until
from support.kafka import Connection
from support.secure import table
from support.stored_cluster import HERE, unpack

ARCHIVE = HERE / "served-listeners.tar.xz"


def gateway(directory, name="plant"):
    keys = {"name": name, "protocol": "mqtt", "listen": "127.0.0.1:0", "authentication": "sasl"}
    keys["tls.certificate"] = directory / "tls/gateway.pem"
    keys["tls.key"] = directory / "tls/gateway.key"
    return Broker(directory, {}, table("listener", keys))


def record(directory):
    run_sluice("tls", "init", directory / "tls")
    with gateway(directory) as broker:
        broker.cli("topic", "create", "readings", "-c", "retention.ms=-1")
        broker.cli("produce", "readings", stdin="21.5\n")
        wait_until((broker.data_dir / "sluice.addresses").exists, "the stored listeners")
        broker.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, broker.data_dir.relative_to(directory), filter=without_owner)


def test_only_a_stored_listener_may_lack_its_files(tmp_path):
    unpack(ARCHIVE, tmp_path)
    assert gateway(tmp_path, "new").try_start() == 2
    with gateway(tmp_path) as broker, Connection(broker.bootstrap) as kafka:
        assert [one.value for one in kafka.read("readings")] == [b"21.5"]
        wait_until(lambda: broker.admin("GET", "/readyz")[0] == 503, "the listener's report")
