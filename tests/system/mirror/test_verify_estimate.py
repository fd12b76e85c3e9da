"""`sluice mirror verify` does not exceed its estimate by far without consent."""

import os
import pty
import secrets
import subprocess

from support import PATIENCE_SECONDS, Broker, wait_until
from support.command import binary
from support.secure import table
from support.verification import verify


def produce(gateway, topic, count, size):
    """Returns once the centre has the records, so that later ones are in other batches."""

    def delivered():
        return gateway.admin_json("/mirrors")["mirrors"][0]["records"]

    expected = delivered() + count
    lines = "".join(secrets.token_urlsafe(size) + "\n" for _ in range(count))
    gateway.cli("produce", topic, stdin=lines)
    wait_until(lambda: delivered() == expected, "the records at the centre")


def exit_code_at_a_terminal(gateway, answer):
    keyboard, terminal = pty.openpty()
    with open(keyboard, "rb"), open(terminal, "rb"):
        os.write(keyboard, answer)
        command = [binary(), "mirror", "verify", "hq", "--admin", gateway.admin_address]
        return subprocess.call(command, stdin=terminal, stderr=terminal, timeout=PATIENCE_SECONDS)


def test_large_records_outside_the_sample_need_consent(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        mirror = table("mirror", {"name": "hq", "bootstrap": centre.bootstrap, "linger.ms": 10})
        with Broker(tmp_path / "gateway", tables=mirror) as gateway:
            gateway.status_text()
            produce(gateway, "camera", 40, 200_000)
            assert verify(gateway) == {"present": 40}
            produce(gateway, "camera", 1000, 1)
            stopped = gateway.cli("mirror", "verify", "hq", check=False)
            assert stopped.returncode == 1 and "add --yes" in stopped.stderr
            assert exit_code_at_a_terminal(gateway, b"\n") == 1
            assert exit_code_at_a_terminal(gateway, b"y\n") == 0
            assert verify(gateway, "--yes") == {"present": 1040}
