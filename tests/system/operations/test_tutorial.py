"""docs/start/tutorial.md works as it is written, and prints what the page shows."""

import contextlib
import os
import re
import signal
from pathlib import Path

from support import free_port
from support.guide import ROOT, Shell, blocks
from support.guide_output import compare
from support.guide_start import TUTORIAL_VENV
from support.installed import require

PAGE = "docs/start/tutorial.md"
PORTS = ("1883", "9092", "9644", "19092", "19644")


def kill_brokers(directory):
    """Ends those of the page's background processes that still run in its directory."""
    for file in directory.glob("*.pid"):
        pid = int(file.read_text())
        with contextlib.suppress(OSError):
            if Path(f"/proc/{pid}/cwd").samefile(directory):
                os.kill(pid, signal.SIGKILL)


def test_readings_reach_the_consumer_through_an_outage_and_a_crash(tmp_path):
    require("python-mqtt", "mosquitto_pub")
    ports = {port: str(free_port()) for port in PORTS}
    shell = Shell(tmp_path)
    shell.provide("python3", TUTORIAL_VENV)
    names = re.findall(r"Save this as `(.+?)`", (ROOT / PAGE).read_text())
    printed, compared = [], 0
    try:
        for block in blocks(PAGE):
            text = block.text.replace("mirror status", "mirror status --admin 127.0.0.1:9644")
            text = re.sub(r"\d+", lambda number: ports.get(number[0], number[0]), text)
            if block.language == "sh":
                printed.append(shell.run(text).stdout)
            elif block.language == "text":
                compare(block.heading, text, printed[-1])
                compared += 1
            else:
                (shell.cwd / names.pop(0)).write_text(text)
    finally:
        kill_brokers(shell.cwd)
    assert (names, compared) == ([], 7)
    # The centre had three of the six readings when the gateway was killed.
    [status] = [one for one in printed if "LAG-RECORDS" in one]
    assert re.search(r"readings +0 +plant-7\.readings +0 +[0-3] +6\n", status), status
