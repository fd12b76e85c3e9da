"""Completions, manual pages and the version."""

import subprocess

import pytest

from support import run_sluice

pytestmark = pytest.mark.default


def test_bash_completes_commands_and_flags():
    script = run_sluice("completions", "bash").stdout

    def complete(*words):
        call = (
            f"COMP_WORDS=({' '.join(words)}); COMP_CWORD={len(words) - 1}; "
            f'_sluice sluice {words[-1]} {words[-2]}; echo "${{COMPREPLY[*]}}"'
        )
        shell = subprocess.run(["bash"], input=script + call, capture_output=True, text=True)
        return shell.stdout.split()

    assert complete("sluice", "top") == ["topic"]
    assert complete("sluice", "start", "--data-d") == ["--data-dir"]


@pytest.mark.parametrize(("shell", "mark"), [("zsh", "#compdef sluice"), ("fish", "complete -c")])
def test_other_shells_get_their_own_script(shell, mark):
    script = run_sluice("completions", shell).stdout
    assert mark in script
    assert "data-dir" in script


def test_every_visible_command_has_a_manual_page(tmp_path):
    run_sluice("man", tmp_path / "man1")
    pages = {page.name: page.read_text() for page in (tmp_path / "man1").iterdir()}
    assert {"sluice.1", "sluice-start.1", "sluice-topic-create.1"} <= pages.keys()
    assert "sluice-man.1" not in pages
    assert r"data\-dir" in pages["sluice-start.1"]


def test_version_prints_what_the_flag_prints():
    assert run_sluice("version").stdout == run_sluice("--version").stdout != ""
