"""Installs a tool when a case first needs it, or skips the case if this machine cannot get it."""

import functools
import os
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]
UNPACKED_PROGRAMS = TESTS / ".cache/bin"
# The exit code of tests/install for a tool that this machine cannot get.
UNAVAILABLE = 3
_PROGRAMS = {
    line.split()[0]
    for line in (TESTS / "tools/programs.txt").read_text().splitlines()
    if not line.startswith("#")
}
# A command needs a tool if one of its arguments contains this path.
_TOOLS_BY_PATH = {
    ".cache/go/": "go",
    ".cache/java/": "java",
    ".cache/kafka/": "kafka",
    ".cache/venv-mqtt/": "python-mqtt",
    "tests/kafka-broker": "kafka",
    "wasm32-wasip1": "wasm",
}
# Cases change the environment, which must not affect the installer.
_ENVIRONMENT = dict(os.environ)


@functools.cache
def why_not(tool):
    """Why this machine cannot get a tool of tests/install; None once it is installed."""
    command = [TESTS / "install", tool]
    result = subprocess.run(command, env=_ENVIRONMENT, capture_output=True, text=True, check=False)
    if result.returncode == UNAVAILABLE:
        return result.stdout.splitlines()[-1]
    assert result.returncode == 0, f"tests/install {tool} failed:\n{result.stdout}{result.stderr}"
    return None


def require(*tools):
    """For tools that a case does not run by `subprocess`, such as those in a shell script."""
    for tool in tools:
        if reason := why_not(tool):
            pytest.skip(reason)


def tools_of(command):
    """The tools that the arguments of a command show."""
    words = [os.fsdecode(word) for word in command]
    tools = [words[0]] if words[0] in _PROGRAMS else []
    for path, tool in _TOOLS_BY_PATH.items():
        if any(path in word for word in words):
            tools.append(tool)
    return tools


def install_on_first_use():
    """From now on, each subprocess requires its tools before it starts."""

    def before_event(event, arguments):
        if event == "subprocess.Popen":
            require(*tools_of(arguments[1]))

    os.environ["PATH"] += f":/usr/sbin:/sbin:{UNPACKED_PROGRAMS}"
    sys.addaudithook(before_event)
