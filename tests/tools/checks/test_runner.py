"""`tests/run` keeps the caller's broker settings away from the tests, and names what it skips."""

import os
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


def test_no_setting_of_the_broker_is_inherited():
    assert [name for name in os.environ if name.startswith("SLUICE_")] == []


def test_the_runner_removes_the_callers_settings():
    environment = os.environ | {
        "SLUICE": "unused",
        "SLUICE_UNKNOWN": "1",
        "SLUICE_DATA_DIR": "/nonexistent",
        "PYTEST_ADDOPTS": "-k test_no_setting_of_the_broker_is_inherited",
    }
    command = [ROOT / "tests/run", "checks"]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert result.stdout.splitlines()[-1] == "1 passed, 0 failed", result.stdout + result.stderr


def test_one_case_runs_by_its_name_from_any_directory():
    case = "test_runner.py::test_no_setting_of_the_broker_is_inherited"
    command = [ROOT / "tests/run", case]
    options = {"cwd": ROOT / "tests/tools/checks", "env": os.environ | {"SLUICE": "unused"}}
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert result.stdout.splitlines()[-1].startswith("1 passed in"), result.stdout + result.stderr


@pytest.mark.parametrize(
    ("ci", "code", "last_line"),
    [("", 0, "0 passed, 0 failed, 1 skipped"), ("true", 1, "0 passed, 1 failed")],
)
def test_a_skipped_case_is_named_and_fails_only_in_ci(tmp_path, ci, code, last_line):
    case = "test_no_setting_of_the_broker_is_inherited"
    plugin = 'import pytest\ndef pytest_runtest_call(): pytest.skip("needs a sensor")\n'
    (tmp_path / "skip_all.py").write_text(plugin)
    environment = os.environ | {
        "CI": ci,
        "SLUICE": "unused",
        "PYTHONPATH": str(tmp_path),
        "PYTEST_ADDOPTS": f"-p skip_all -k {case}",
    }
    command = [ROOT / "tests/run", "checks"]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    lines = result.stdout.splitlines()
    assert f"SKIPPED tests/tools/checks/test_runner.py::{case} - needs a sensor" in lines
    assert (result.returncode, lines[-1]) == (code, last_line)
