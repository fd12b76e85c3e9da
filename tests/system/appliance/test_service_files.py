"""The unit, the sysusers file and the packaged configuration, checked without a running systemd."""

import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from support import run_sluice

pytestmark = pytest.mark.default

SYSTEMD = Path(__file__).resolve().parents[3] / "systemd"
UNIT = SYSTEMD / "sluice.service"
CONFIGURATION = SYSTEMD / "sluice.toml"


def run(*command):
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    return result.returncode, result.stdout + result.stderr


def setting(name):
    return re.search(rf"(?m)^{name}=(.*)", UNIT.read_text())[1]


def test_systemd_has_no_complaint_about_the_unit(tmp_path):
    units = tmp_path / "etc/systemd/system"
    units.mkdir(parents=True)
    shutil.copy(UNIT, units)
    (units / "sysinit.target").write_text("[Unit]\n")
    for program in ("usr/bin/sluice", "usr/bin/find", "bin/chmod", "bin/kill", "bin/mkdir"):
        (tmp_path / program).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / program).touch(0o755)
    # An unknown key is only a message, not an exit code.
    assert run("systemd-analyze", "verify", "--man=no", f"--root={tmp_path}", UNIT.name) == (0, "")


def test_the_exposure_of_the_unit_is_low():
    code, report = run("systemd-analyze", "security", "--offline=yes", "--threshold=17", UNIT)
    assert code == 0, report


def test_the_unit_may_read_the_state_of_the_clock_and_may_not_set_it():
    lines = UNIT.read_text().splitlines()
    filters = [line for line in lines if line.startswith("SystemCallFilter=")]
    assert filters[-1] == "SystemCallFilter=adjtimex clock_adjtime clock_adjtime64"
    assert "ProtectClock=yes" not in lines
    assert {"CapabilityBoundingSet=", "PrivateDevices=yes"} <= set(lines)


def test_sysusers_creates_the_user_of_the_unit(tmp_path):
    (tmp_path / "etc").mkdir()
    code, report = run(
        "systemd-sysusers", "--dry-run", f"--root={tmp_path}", SYSTEMD / "sluice.sysusers"
    )
    assert code == 0 and f"Creating user '{setting('User')}'" in report, report


def test_the_package_owns_no_file_in_etc():
    # It would be a conffile. If the owner has edited one, dpkg may stop an upgrade with a question.
    manifest = tomllib.loads((SYSTEMD.parent / "daemon/Cargo.toml").read_text())
    targets = [target for _, target, _ in manifest["package"]["metadata"]["deb"]["assets"]]
    assert targets and not any(target.lstrip("/").startswith("etc/") for target in targets)


def test_the_configuration_agrees_with_the_unit():
    configuration = tomllib.loads(CONFIGURATION.read_text())
    assert configuration["memory"] == setting("MemoryMax")
    assert configuration["data"]["dir"] == setting("ReadWritePaths").removeprefix("-")
    assert configuration["data"]["dir"] == setting("RequiresMountsFor")


def test_the_configuration_is_valid_with_every_example_switched_on(tmp_path):
    (tmp_path / "mqtt.passwords").touch(0o640)
    text = CONFIGURATION.read_text().replace("/etc/sluice", str(tmp_path))
    text = text.replace("/var/lib/sluice", str(tmp_path / "data"))
    with_examples = re.sub(r"(?m)^#(?=\S)", "", text)
    assert "mirror" in tomllib.loads(with_examples)
    for content in (text, with_examples):
        (tmp_path / "sluice.toml").write_text(content)
        run_sluice("config", "check", tmp_path / "sluice.toml")
