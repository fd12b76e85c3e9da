"""A command that somebody runs as root leaves the service's files usable for the service."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

from support import Broker, binary, free_port, run_sluice, stored, wait_until
from support.producers import produce
from support.s3 import Bucket
from support.stored_cluster import HERE, unpack
from support.transforms import read, texts

SERVICE = 65534
AS_SERVICE = ["setpriv", f"--reuid={SERVICE}", f"--regid={SERVICE}", "--clear-groups"]

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="another user's files need root")


@pytest.fixture
def gateway():
    """A stopped broker in a directory of the service's user, who cannot enter pytest's own."""
    with tempfile.TemporaryDirectory(prefix="sluice-root-") as directory:
        os.chown(directory, SERVICE, SERVICE)
        broker = Broker(Path(directory), stored.KEEP_FOREVER)
        broker.program = Path(shutil.copy(binary(), directory))
        yield broker
        broker.__exit__()


def start_service(gateway):
    gateway.prefix = AS_SERVICE
    gateway.start()
    gateway.prefix = []


def owners(gateway):
    return {path.stat().st_uid for path in gateway.data_dir.rglob("*")}


def write_as_root_and_crash(gateway):
    gateway.start()
    gateway.cli("topic", "create", "t")
    produce(gateway, "t", ["by root"])
    gateway.kill()


def assert_service_continues(gateway):
    start_service(gateway)
    wait_until(lambda: texts(read(gateway, "t")) == ["by root"], "the record")
    gateway.stop()
    assert owners(gateway) == {SERVICE}


@pytest.mark.parametrize("driver", ["auto", "epoll"])
@pytest.mark.parametrize("has_seeds", [False, True])
def test_the_service_continues_after_a_start_as_root(gateway, driver, has_seeds):
    if driver == "epoll":
        gateway.environment["MONOIO_FORCE_LEGACY_DRIVER"] = "1"
    if has_seeds:
        address = f"127.0.0.1:{free_port()}"
        gateway.settings |= {"cluster.seeds": address, "rpc.listen": address}
    start_service(gateway)
    gateway.stop()
    gateway.settings["shards"] = 2
    write_as_root_and_crash(gateway)
    gateway.cli("doctor", "--config", gateway.config_file, check=False)
    assert owners(gateway) == {SERVICE}
    assert_service_continues(gateway)


@pytest.mark.default
@pytest.mark.parametrize("exists", [False, True])
def test_root_may_be_the_first_to_start(gateway, exists):
    if exists:
        gateway.data_dir.mkdir()
        os.chown(gateway.data_dir, SERVICE, SERVICE)
    write_as_root_and_crash(gateway)
    assert_service_continues(gateway)


def test_a_site_that_always_runs_as_root_keeps_its_files_and_its_last_configuration(gateway):
    write_as_root_and_crash(gateway)
    # As an earlier release has left them.
    for path in (gateway.data_dir / "journal").rglob("*"):
        os.chown(path, 0, 0)
    with gateway.config_file.open("r+b") as file:
        file.write(bytes(4))
    gateway.has_config_file = False
    gateway.start("--config", str(gateway.config_file))
    assert "using its text of the last run" in gateway.log()
    assert texts(read(gateway, "t")) == ["by root"]


def test_a_restore_by_root_belongs_to_the_service(gateway, tmp_path):
    unpack(HERE / "sites-0.4.0/killed.tar.xz", tmp_path)
    objects = tmp_path / "bucket"
    with Bucket(tmp_path) as bucket:
        files = (path for path in objects.rglob("*") if path.is_file())
        bucket.objects = {str(path.relative_to(objects)): path.read_bytes() for path in files}
        gateway.settings |= bucket.settings
        gateway.cli("tier", "restore", "--config", gateway.write_config(), "--read-only")
    assert owners(gateway) == {SERVICE}


def test_root_takes_no_configuration_from_another_users_working_directory(gateway, monkeypatch):
    start_service(gateway)
    gateway.stop()
    gateway.config_file.write_bytes(bytes(100))
    monkeypatch.chdir(gateway.data_dir)
    assert run_sluice("start", "--config", gateway.config_file, check=False).returncode == 2
