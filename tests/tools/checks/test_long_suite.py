"""The long suite records each case, continues after an interruption, and accounts for all cases."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from support import wait_until
from tools.long_suite import commit_name

TESTS = Path(__file__).resolve().parents[2]
# A suite of commands. Each notes its start in the file `started`, and then runs its own script.
DRIVER = """
import sys
from pathlib import Path
from tools import long_suite
from tools.steps import Case, Step

here = long_suite.ROOT = Path(sys.argv.pop(1))

def commands():
    return [
        Case(path.stem, ["sh", "-c", f"echo {path.stem} $TEST_SEED >>started; . {path}"],
             seconds_max=0.2 if path.stem == "overdue" else 600, directory=here)
        for path in sorted(here.glob("*.sh"))
    ]

steps = {"commands": Step(commands, runs_broker=True), "folder": Step(here / "folder", True)}
sys.exit(long_suite.main(steps, here / "results"))
"""


class Suite:
    def __init__(self, directory):
        self.directory = directory
        (directory / "binary").write_text("first build")
        (directory / "started").touch()

    def write(self, **scripts):
        for name, script in scripts.items():
            (self.directory / f"{name}.sh").write_text(script)

    def start(self, *arguments):
        inherited = {"TEST_SEED", "PYTEST_ADDOPTS"}
        variables = {name: text for name, text in os.environ.items() if name not in inherited}
        variables |= {"PYTHONPATH": str(TESTS), "SLUICE": str(self.directory / "binary")}
        command = [sys.executable, "-c", DRIVER, self.directory, *arguments]
        return subprocess.Popen(command, env=variables)

    def run(self, *arguments):
        return self.start(*arguments).wait()

    def started(self):
        return [line.split() for line in (self.directory / "started").read_text().splitlines()]

    def report(self):
        return (self.directory / "results/report.txt").read_text()

    def outcomes(self):
        lines = re.findall(r"^([A-Z][A-Z ]+) (.*?), [\d.]+ s", self.report(), re.MULTILINE)
        return {case.split("::")[-1]: outcome for outcome, case in lines}


@pytest.fixture
def suite(tmp_path):
    return Suite(tmp_path)


def test_an_interrupted_run_continues_with_its_seed_and_repeats_no_passed_case(suite):
    suite.write(a="true", b="exec sleep 600", c="true")
    process = suite.start("commands")
    wait_until(lambda: len(suite.started()) == 2, "the second case")
    process.send_signal(signal.SIGTERM)
    assert process.wait() == 1
    assert suite.outcomes() == {"a": "PASSED", "b": "NOT RUN", "c": "NOT RUN"}
    with (suite.directory / "results/results.jsonl").open("a") as results:
        results.write('\n{"case": "cut by a cra')

    suite.write(b="true")
    assert suite.run("commands", "--resume") == 0
    assert [name for name, _ in suite.started()] == ["a", "b", "b", "c"]
    assert len({seed for _, seed in suite.started()}) == 1
    assert suite.run("--report") == 1
    assert suite.outcomes() == dict.fromkeys("abc", "PASSED") | {"folder (all cases)": "NOT RUN"}


def test_a_second_interruption_does_not_abandon_the_running_case(suite):
    suite.write(a="true")
    assert suite.run("commands") == 0
    suite.write(a="trap 'touch stopping; sleep 2; touch stopped' INT; touch ready; sleep 600")
    process = suite.start("commands")
    for name in ("ready", "stopping"):
        wait_until((suite.directory / name).exists, f"the file {name}")
        process.send_signal(signal.SIGINT)
    code = process.wait()
    assert (suite.directory / "stopped").exists()
    assert code == 1, "the earlier pass does not make an interrupted run succeed"


def test_new_sources_make_another_commit_but_the_suites_output_does_not(tmp_path):
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com"]
    subprocess.run([*git, "init", "-q"], check=True)
    subprocess.run([*git, "commit", "-q", "--no-gpg-sign", "--allow-empty", "-mfirst"], check=True)
    clean = commit_name(tmp_path)
    (tmp_path / "tests").mkdir()
    for name in ("nohup.out", "output.txt", "tests/nohup.out", "tests/long.log"):
        (tmp_path / name).write_text("1 passed")
    assert commit_name(tmp_path) == clean
    (tmp_path / "tests/test_new.py").write_text("pass")
    assert commit_name(tmp_path) != clean


def test_a_missing_old_release_fails_only_its_cases(suite, monkeypatch):
    monkeypatch.setenv("LAST_RELEASE_BINARY", str(suite.directory / "missing"))
    (suite.directory / "folder").mkdir()
    # In two words, or the long suite would build the release for this file.
    function = "old" + "_binary"
    (suite.directory / "folder/test_old.py").write_text(f"""
from support import old_releases

def test_upgrade(): old_releases.{function}()
def test_other(): pass
""")
    assert suite.run("folder") == 1
    assert suite.outcomes() == {"test_upgrade": "FAILED", "test_other": "PASSED"}


def test_results_of_another_binary_do_not_count(suite):
    suite.write(a="true")
    assert suite.run("commands") == 0
    (suite.directory / "binary").write_text("second build")
    assert suite.run("commands", "--resume") == 0
    assert len(suite.started()) == 2


def test_the_parts_run_each_case_once(suite):
    suite.write(**dict.fromkeys("abcdefgh", "true"))
    assert suite.run("commands", "--part", "1/2") == 0
    assert 0 < len(suite.started()) < 8
    assert suite.run("commands", "--report") == 1
    assert suite.run("commands", "--part", "2/2") == 0
    assert sorted(name for name, _ in suite.started()) == list("abcdefgh")
    assert suite.run("commands", "--report") == 0
    assert suite.run("--part", "3/2") == 2


def test_a_pass_after_a_failure_is_flaky_and_a_new_seed_does_not_hide_a_failure(suite):
    suite.write(once="false", overdue="exec sleep 600", limit="echo KNOWN FAILURE full disk")
    assert suite.run("commands") == 1
    assert "time limit reached" in suite.report()
    suite.write(once="true", overdue="false")
    assert suite.run("commands") == 1
    assert suite.outcomes() == {"once": "FAILED", "overdue": "FAILED", "limit": "KNOWN FAILURE"}
    (suite.directory / "results/results.jsonl").unlink()

    (suite.directory / "overdue.sh").unlink()
    suite.write(once="false")
    assert suite.run("commands") == 1
    suite.write(once="true")
    assert suite.run("commands", "--resume") == 1
    assert suite.outcomes()["once"] == "FLAKY"


def test_every_end_of_a_pytest_case_is_recorded(suite):
    (suite.directory / "folder").mkdir()
    (suite.directory / "folder/test_ends.py").write_text("""
import os, time, pytest

def test_passes(): assert "TEST_TIMING" not in os.environ
def test_fails(): assert False
def test_skips(): pytest.skip("needs root")
def test_crashes(): os._exit(1)

@pytest.mark.timeout(0.2)
def test_hangs(): time.sleep(600)

@pytest.mark.timed
def test_is_timed(): assert os.environ["TEST_TIMING"]
""")
    assert suite.run("folder") == 1
    assert suite.outcomes() == {
        **dict.fromkeys(["test_passes", "test_is_timed"], "PASSED"),
        **dict.fromkeys(["test_fails", "test_crashes", "test_hangs"], "FAILED"),
        "test_skips": "SKIPPED",
    }
    assert "needs root" in suite.report()
