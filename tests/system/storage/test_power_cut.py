"""Power cut of the file system under load: what was acknowledged was on stable storage."""

import contextlib
import os
import pathlib
import shutil
import subprocess

import pytest
from support.waiting import wait_until
from support.workload import Workload, judge, read_all


def test_the_disk_returns_although_a_private_namespace_has_copied_its_mount(loop_disk):
    disk = loop_disk(megabytes=16)
    command = ["unshare", "--mount", "sh", "-c", "echo ready && cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as neighbour:
        assert neighbour.stdout.readline() == b"ready\n"
        disk.cut_power()
        disk.detach()
        disk.attach()
        assert (disk.mount / "file").write_text("writable") == 8


@pytest.mark.default
def test_power_cut_under_load_keeps_every_acknowledged_record_once(
        request, seeded, start_broker, loop_disk):
    cycles = request.config.getoption("--cycles") or 30
    disk = loop_disk(megabytes=1024)
    broker = start_broker(data=disk.mount / "data")
    workload = Workload(broker.bootstrap, "cut", sizes=(120, 900, 70_000))
    workload.create_topic()
    workload.start()
    for _ in range(cycles):
        workload.wait_for_acknowledged(len(workload.acknowledged) + seeded.randrange(1, 200))
        disk.cut_power()
        broker.kill()
        disk.detach()
        disk.attach()
        broker.start()
    workload.finish()
    figures = judge(workload, read_all(broker.bootstrap, "cut"))
    print(f"{cycles} power cuts: {figures}")
    assert figures["refused"] == 0, workload.failed[:3]
    broker.stop()


@pytest.mark.default
def test_a_power_cut_right_after_a_restore_keeps_every_acknowledged_record(start_broker, loop_disk):
    disk = loop_disk(megabytes=1024)
    data, backup = disk.mount / "data", disk.mount / "backup"
    broker = start_broker(data=data)
    workload = Workload(broker.bootstrap, "cut", sizes=(120, 900))
    workload.create_topic()
    workload.start()
    workload.wait_for_acknowledged(50)
    broker.kill()
    data.rename(backup)
    # Like cp and tar, this flushes nothing.
    shutil.copytree(backup, data)
    broker.start()
    workload.wait_for_acknowledged(len(workload.acknowledged) + 50)
    disk.cut_power()
    broker.kill()
    disk.detach()
    disk.attach()
    broker.start()
    workload.finish()
    assert judge(workload, read_all(broker.bootstrap, "cut"))["refused"] == 0
    broker.stop()


def flags_of_journal(broker):
    """Flags with which the process has opened the files of its journal."""
    process = pathlib.Path(f"/proc/{broker.process.pid}")
    for link in (process / "fd").iterdir():
        # Others are opened and closed meanwhile.
        with contextlib.suppress(FileNotFoundError):
            if os.readlink(link).endswith(".journal"):
                lines = (process / "fdinfo" / link.name).read_text().splitlines()
                yield next(int(line.split()[1], 8) for line in lines if line.startswith("flags:"))


@pytest.mark.default
@pytest.mark.parametrize("has_journal, expected", [(True, os.O_DSYNC), (False, os.O_SYNC)])
def test_the_flush_follows_the_journal_of_the_file_system(
        start_broker, loop_disk, has_journal, expected):
    disk = loop_disk(megabytes=512, has_journal=has_journal)
    broker = start_broker(data=disk.mount / "data")
    # A new file is filled with zeros through a second descriptor, which has neither flag.
    wait_until(lambda: {flags & os.O_SYNC for flags in flags_of_journal(broker)} == {expected},
               f"all files of the journal to have the flags {expected:#o}")
    broker.stop()
