"""Data directories that are read-only, or that do not survive a power cut."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

import pytest

from support import Broker, binary, environment, run_sluice, wait_until
from support.kafka import Connection, Record, batch
from support.loop_disk import UNSHARE_MOUNTS, run
from support.secure import table
from support.service_manager import ServiceManager

pytestmark = pytest.mark.default


def readiness(broker):
    """The body of /readyz, or nothing while the admin listener is not there."""
    with contextlib.suppress(OSError):
        return broker.admin("GET", "/readyz")[1]
    return ""


def wait_for_readiness(broker, text):
    def says_so():
        assert broker.process.poll() is None, broker.log()
        return text in readiness(broker)

    wait_until(says_so, f"/readyz to say {text}")


@contextlib.contextmanager
def spawned(broker, manager, wrapper=()):
    """Runs the broker without waiting for its Kafka listener."""
    with broker.log_file.open("ab") as log:
        command = [*wrapper, binary(), "start", "--config", broker.write_config()]
        variables = environment(manager.variables)
        broker.process = subprocess.Popen(command, env=variables, stdout=log, stderr=log)
    try:
        yield
    finally:
        broker.__exit__()


def records(broker):
    return broker.cli("consume", "readings", "--offset", "start:end", "-f", r"%v\n").stdout.split()


def write_until_refused(broker):
    """Returns the values that were acknowledged."""
    acknowledged = []
    with contextlib.suppress(OSError, EOFError):
        connection = Connection(broker.bootstrap)
        while True:
            value = f"{len(acknowledged):0100000}"
            records = batch([Record(None, value.encode(), 0)])
            if connection.try_produce("readings", 0, records).error_code != 0:
                break
            acknowledged.append(value)
    return acknowledged


@pytest.fixture
def disk(loop_disk):
    return loop_disk(128)


@pytest.fixture
def broker(tmp_path, disk):
    """A stopped broker with one record, whose data directory is the root of `disk`."""
    broker = Broker(tmp_path / "broker", {"data.dir": str(disk.mount)})
    with broker:
        broker.cli("produce", "readings", stdin="before\n")
        broker.stop()
    return broker


def remount(disk, options):
    def succeeds():
        # The io_uring of a process that has exited holds its files for a moment.
        return subprocess.run(["mount", "-o", f"remount,{options}", disk.mount]).returncode == 0

    wait_until(succeeds, "the remount")


def test_a_start_on_a_read_only_partition_is_degraded_and_recovers(broker, disk):
    remount(disk, "ro")
    with ServiceManager() as manager, spawned(broker, manager):
        degraded = manager.wait_for("STATUS=Degraded: ", manager.wait_for("READY=1"))
        assert "read-only file system" in manager.lines[degraded]
        manager.wait_for("WATCHDOG=1", manager.wait_for("WATCHDOG=1", degraded))
        assert broker.admin("GET", "/readyz")[0] == 503
        assert broker.metrics().total("sluice_disk_read_only") == 1
        for command in (["status"], ["doctor", "--ready"]):
            result = broker.cli(*command, "-c", broker.config_file, "--output", "json", check=False)
            assert result.returncode == 1
            assert "read-only file system" in json.loads(result.stdout)["checks"][0]["detail"]
        assert broker.log().count("read-only file system") == 1

        remount(disk, "rw")
        manager.wait_for("STATUS=Serving", degraded)
        broker.cli("produce", "readings", stdin="after\n")
        assert records(broker) == ["before", "after"]
        assert broker.metrics().total("sluice_disk_read_only") == 0


def turn_read_only(disk):
    device = os.stat(disk.mount).st_dev
    name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
    Path(f"/sys/fs/ext4/{name}/trigger_fs_error").write_text("test")


def test_a_card_that_turns_read_only_is_in_the_last_status_record(broker, disk, tmp_path):
    remount(disk, "errors=remount-ro")
    with Broker(tmp_path / "centre") as centre, ServiceManager() as manager:
        keys = {"name": "hq", "bootstrap": centre.bootstrap, "site": "plant", "target": "{topic}"}
        broker.tables = table("mirror", keys | {"status.interval": "1h"})

        def reports():
            lines = centre.cli("consume", "sluice-fleet", "-e", "-f", r"%v\n", check=False).stdout
            return [json.loads(line) for line in lines.splitlines()]

        with spawned(broker, manager):
            wait_until(reports, "the first status record")
            turn_read_only(disk)
            wait_until(lambda: "serves no clients" in broker.log(), "the degraded state")
            last = reports()[-1]
            assert last["health"] == "error" and "read-only" in last["problem"], broker.log()
            assert "read-only" in centre.cli("fleet", "status", check=False).stdout


@pytest.mark.parametrize("load", ["idle", "writing"])
def test_a_partition_that_turns_read_only_can_be_repaired_under_the_broker(broker, disk, load):
    remount(disk, "errors=remount-ro")
    with ServiceManager() as manager, spawned(broker, manager):
        manager.wait_for("READY=1")
        broker.cli("produce", "readings", stdin="acknowledged\n")
        turn_read_only(disk)
        # The kernel may still take a write into the preallocated journal.
        also_stored = write_until_refused(broker) if load == "writing" else []
        manager.wait_for(f"STATUS=Degraded: data directory {disk.mount} is on a read-only")
        wait_until(lambda: "serves no clients" in broker.log(), "the degraded state")
        wait_for_readiness(broker, "read-only file system")

        disk.detach()
        wait_for_readiness(broker, "is not mounted")
        assert list(disk.mount.iterdir()) == []
        assert subprocess.run(["e2fsck", "-fy", disk.image], capture_output=True).returncode < 4
        disk.attach()
        wait_for_readiness(broker, "ok\n")
        expected = ["before", "acknowledged", *also_stored]
        assert records(broker)[: len(expected)] == expected
        assert "STOPPING=1" not in manager.lines
        broker.stop()


def test_a_degraded_broker_stops_on_request(broker, disk):
    remount(disk, "ro")
    with ServiceManager() as manager, spawned(broker, manager):
        manager.wait_for("STATUS=Degraded")
        broker.stop()


def test_a_sandboxed_broker_exits_to_get_a_writable_mount(broker, disk):
    remount(disk, "ro")
    with ServiceManager() as manager, spawned(broker, manager, UNSHARE_MOUNTS):
        manager.wait_for("STATUS=Degraded")
        remount(disk, "rw")
        wait_until(lambda: broker.process.poll() is not None, "the exit")
        assert broker.process.returncode == 1
        assert "writable again" in broker.log()


@pytest.mark.parametrize("mistake", ["missing", "foreign", "node"])
def test_a_wrong_configuration_still_exits_with_2(broker, disk, mistake):
    (disk.mount / "foreign").mkdir()
    (disk.mount / "foreign/holiday.jpg").touch()
    remount(disk, "ro")
    wrong = {"node.id": 2} if mistake == "node" else {"data.dir": str(disk.mount / mistake)}
    broker.settings |= wrong
    assert broker.try_start() == 2


@pytest.mark.parametrize("kind", ["tmpfs", "overlay", "hidden overlay"])
def test_a_data_directory_in_ram_is_a_loud_warning(tmp_path, kind):
    ram, merged = tmp_path / "ram", tmp_path / "merged"
    for path in (ram, merged, tmp_path / "lower"):
        path.mkdir()
    with contextlib.ExitStack() as mounts:
        run("mount", "-t", "tmpfs", "-o", "size=128m", "tmpfs", ram)
        mounts.callback(subprocess.run, ["umount", "--lazy", ram], capture_output=True)
        if kind != "tmpfs":
            for path in (ram / "upper", ram / "work"):
                path.mkdir()
            options = f"lowerdir={tmp_path}/lower,upperdir={ram}/upper,workdir={ram}/work"
            run("mount", "-t", "overlay", "-o", options, "overlay", merged)
            mounts.callback(run, "umount", "--lazy", merged)
        if kind == "hidden overlay":
            run("umount", "--lazy", ram)
        directory = (ram if kind == "tmpfs" else merged) / "data"
        with Broker(tmp_path / "broker", {"data.dir": str(directory)}) as broker:
            assert "tmpfs: a power cut or a reboot loses ALL records" in broker.log()
            status = broker.cli("status", check=False)
            assert status.returncode == 1
            assert "a power cut loses all records" in " ".join(status.stdout.split())
            assert_not_ready_in_ram(broker.config_file)
            broker.settings["admin.listen"] = "off"
            broker.write_config()
            assert_not_ready_in_ram(broker.config_file)


def assert_not_ready_in_ram(config_file):
    result = run_sluice("doctor", "--ready", "-c", config_file, check=False)
    assert result.returncode == 1
    assert "a power cut loses all records" in result.stdout


def test_a_data_directory_on_a_disk_gets_no_warning(broker):
    assert "power cut" not in broker.log()
