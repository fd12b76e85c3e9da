"""`tests/install` gets a program without root, and never calls sudo or a service manager."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from support.installed import UNAVAILABLE, tools_of

TESTS = Path(__file__).resolve().parents[2]
BASIC_PROGRAMS = "awk bash cat chmod dirname flock mkdir realpath rm tar"
# A package here is a plain tar archive with one program.
APT_GET = """
case "$*" in
  *update) ;;
  *--download-only*) tar -cf .cache/debian/archives/probe.deb -C package usr ;;
  *) echo "apt-get $*" >> forbidden ;;
esac
"""


def write_script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


@pytest.fixture
def install(tmp_path):
    """Runs a copy of the installer for an ordinary user, on a machine with few programs."""
    programs = tmp_path / "bin"
    shutil.copy(TESTS / "install", tmp_path)
    shutil.copytree(TESTS / "tools", tmp_path / "tools", ignore=shutil.ignore_patterns("__*"))
    (tmp_path / "tools/programs.txt").write_text("probe probe checkout\nsystem-probe big system\n")
    write_script(programs / "id", "echo 1000")
    for name in ("sudo", "systemctl", "service"):
        write_script(programs / name, f"echo {name} >> forbidden")
    for name in BASIC_PROGRAMS.split():
        (programs / name).symlink_to(shutil.which(name))

    def run(tool):
        environment = os.environ | {"PATH": str(programs)}
        command = [tmp_path / "install", tool]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    yield run
    assert not (tmp_path / "forbidden").exists()


def test_without_apt_a_missing_program_is_named(install):
    result = install("probe")
    assert result.returncode == UNAVAILABLE
    assert result.stdout == "needs the program probe (on Debian, the package probe)\n"


def test_with_apt_a_program_is_unpacked_and_the_system_is_left_alone(install, tmp_path):
    write_script(tmp_path / "bin/apt-get", APT_GET)
    write_script(tmp_path / "bin/dpkg-deb", 'cat "$2"')
    write_script(tmp_path / "package/usr/sbin/probe", 'echo "probed $1"')
    assert install("probe").returncode == 0
    assert subprocess.check_output([tmp_path / ".cache/bin/probe", "a b"]) == b"probed a b\n"
    assert install("system-probe").returncode == UNAVAILABLE


def test_a_mistyped_tool_is_an_error_and_no_reason_to_skip(install):
    result = install("porbe")
    assert result.returncode == 2
    assert "no tool called porbe" in result.stderr


def test_a_command_shows_its_tools():
    assert tools_of(["mosquitto", "-c", Path("node")]) == ["mosquitto"]
    assert tools_of(["java", "-cp", f"{TESTS}/.cache/java/libs/*"]) == ["java"]
    assert tools_of([Path("/usr/bin/sluice"), "topic", "create", "kcat"]) == []
