"""`tests/with-disk` keeps the state of the host's disk out of the results of tests."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from support import binary
from support.loop_disk import why_not

pytestmark = pytest.mark.default

WITH_DISK = Path(__file__).resolve().parents[2] / "with-disk"


def shell(directory, script, *wrapper):
    command = [*wrapper, "sh", "-c", script, binary()]
    variables = os.environ | {"TMPDIR": str(directory)}
    return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)


def disk_problems(directory, *wrapper):
    result = shell(directory, '"$0" doctor --data-dir "$TMPDIR" --output json', *wrapper)
    checks = {one["name"]: one["status"] for one in json.loads(result.stdout)["checks"]}
    return [name for name in ("file system", "free space") if checks[name] != "ok"]


def test_a_disk_is_replaced_only_when_it_is_nearly_full(loop_disk):
    directory = loop_disk(256).mount
    assert shell(directory, 'printf %s "$TMPDIR"', WITH_DISK).stdout == str(directory)
    with (directory / "ballast").open("wb") as ballast:
        space = os.statvfs(directory)
        os.posix_fallocate(ballast.fileno(), 0, space.f_bavail * space.f_frsize * 94 // 100)
    assert disk_problems(directory) == ["free space"]
    assert disk_problems(directory, WITH_DISK) == []

    failed = shell(directory, 'printf %s "$TMPDIR"; exit 7', WITH_DISK)
    assert failed.returncode == 7
    assert not Path(failed.stdout).exists()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_reaches_the_command_while_its_disk_still_exists(number):
    if reason := why_not():
        pytest.skip(reason)
    script = """
        trap 'sleep 0.2; touch "$TMPDIR/file" && exit 7' TERM
        echo ready
        for _ in $(seq 600); do sleep 0.1; done"""
    variables = os.environ | {"TMPDIR": "/dev/shm"}
    command = [WITH_DISK, "sh", "-c", script]
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"ready\n"
        process.send_signal(number)
        assert process.wait() == 7
