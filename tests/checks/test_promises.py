"""Every promise of the README has a case in the default suite (docs/internals/testing.md)."""

import functools
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def section(page, heading):
    text = (ROOT / page).read_text()
    assert f"\n## {heading}\n" in text, f"{page} has no section `{heading}`"
    return text.split(f"\n## {heading}\n")[1].split("\n## ")[0]


def promises():
    """The bold label of each bullet."""
    bullets = re.findall(r"^[*-] (.*)", section("README.md", "What it promises"), re.MULTILINE)
    labels = [re.match(r"\*\*(.+?)\.?\*\*", bullet) for bullet in bullets]
    assert labels and all(labels), "each promise of the README starts with a bold label"
    return [label[1] for label in labels]


def cases_by_promise():
    table = section("docs/internals/testing.md", "Promises")
    rows = re.findall(r"^\| (.+?) \| (.*) \|$", table, re.M)
    return {label: re.findall(r"`(.+?)`", cases) for label, cases in rows[1:] if "--" not in label}


@functools.cache
def sources(*patterns):
    """The text of the files that match, by their path in the repository."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", *patterns]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return {name: (ROOT / name).read_text() for name in names if (ROOT / name).is_file()}


@functools.cache
def marked_default(file):
    """The functions of a file of which `tests/run` selects at least one case."""
    marks = "default and promise"
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", marks, file]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return set(re.findall(r"::(\w+)", result.stdout))


def is_default_case(name):
    """A folder of client tests, a pytest function or a Rust test that `tests/run` runs."""
    if name.startswith("tests/clients/"):
        return (ROOT / name).is_dir()
    for path, text in sources("*/test_*.py").items():
        if f"def {name}(" in text:
            runs_whole = path.startswith(("tests/checks/", "tests/clients/", "tests/release/"))
            return runs_whole or name in marked_default(path)
    # No other attribute, such as `ignore`, before or after `#[test]`.
    rust_test = re.compile(rf"(?<!\])\n *#\[test\]\s+fn {re.escape(name)}\(")
    texts = sources("*.rs", ":!tests/benchmark").values()
    return any(name in text and rust_test.search(text) for text in texts)


def test_the_table_lists_the_promises_of_the_readme():
    assert sorted(cases_by_promise()) == sorted(promises())


@pytest.mark.parametrize("promise", promises())
def test_the_cases_of_a_promise_are_in_the_default_suite(promise):
    cases = cases_by_promise().get(promise)
    assert cases, f"docs/internals/testing.md names no case for `{promise}`"
    assert [name for name in cases if not is_default_case(name)] == []


@pytest.mark.parametrize(
    "name",
    [
        "test_a_slow_link_is_used_and_not_given_up",
        "test_status_names_a_missing_field",
        "test_missing",
        "crash_and_recover",
    ],
)
def test_a_case_of_another_suite_a_missing_case_and_a_plain_function_do_not_count(name):
    assert not is_default_case(name)
