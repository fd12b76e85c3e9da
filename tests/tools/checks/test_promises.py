"""Every promise of the README has cases in the suites that docs/internals/testing.md names."""

import functools
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
# Resident code counts, so its test needs the optimised build of `more`.
ONLY_IN_MORE = "Memory stays within the limit"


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
    rows = re.findall(r"^\| (.+?) \|(.*)\|(.*)\|$", table, re.M)
    return {
        label: {"default": re.findall(r"`(.+?)`", default), "more": re.findall(r"`(.+?)`", more)}
        for label, default, more in rows[1:]
    }


@functools.cache
def sources(*patterns):
    """The text of the files that match, by their path in the repository."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", *patterns]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return {name: (ROOT / name).read_text() for name in names if (ROOT / name).is_file()}


@functools.cache
def marked(file, marks):
    """The functions of a file of which these marks select at least one case."""
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", marks, file]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return set(re.findall(r"::(\w+)", result.stdout))


def is_quick_rust_test(path, name):
    """Whether the default suite tests the crate of this file, and does not skip the name."""
    manifest = ROOT / re.split("/(?:src|tests)/", path)[0] / "Cargo.toml"
    package = tomllib.loads(manifest.read_text())["package"]["name"]
    selection = re.search(r"quick_packages=\((.*?)\)", (ROOT / "tests/run").read_text(), re.DOTALL)
    slow_tests = (ROOT / "tests/tools/slow-tests.txt").read_text().splitlines()
    return package in selection[1].split() and not any(part in name for part in slow_tests)


def suite_of(name):
    """The first short suite that runs a folder of clients, a pytest function or a Rust test."""
    if name.startswith("tests/clients/") and (ROOT / name).is_dir():
        return "default" if name == "tests/clients/python" else "more"
    for path, text in sources("*/test_*.py").items():
        if f"def {name}(" in text:
            if name in marked(path, "default and promise"):
                return "default"
            return "more" if name in marked(path, "default") else None
    # No other attribute, such as `ignore`, before or after `#[test]`.
    rust_test = re.compile(rf"(?<!\])\n *#\[test\]\s+fn {re.escape(name)}\(")
    for path, text in sources("*.rs", ":!tests/benchmark").items():
        if name in text and rust_test.search(text):
            return "default" if is_quick_rust_test(path, name) else "more"
    return None


def test_the_table_lists_the_promises_of_the_readme():
    assert sorted(cases_by_promise()) == sorted(promises())


@pytest.mark.parametrize("promise", promises())
def test_the_cases_of_a_promise_are_in_their_suites(promise):
    cases = cases_by_promise()[promise]
    assert cases["more" if promise == ONLY_IN_MORE else "default"]
    for suite, names in cases.items():
        assert {name: suite_of(name) for name in names} == dict.fromkeys(names, suite)


@pytest.mark.parametrize(
    "name",
    [
        "test_a_slow_link_is_used_and_not_given_up",
        "test_missing",
        "crash_and_recover",
    ],
)
def test_a_case_of_the_long_suite_a_missing_case_and_a_plain_function_do_not_count(name):
    assert suite_of(name) is None
