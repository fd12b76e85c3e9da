"""`tests/run` keeps the caller's broker settings away from the tests."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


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
    options = {"cwd": ROOT / "tests/checks", "env": os.environ | {"SLUICE": "unused"}}
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert result.stdout.splitlines()[-1].startswith("1 passed in"), result.stdout + result.stderr
