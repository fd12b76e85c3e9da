"""A Sluice process that a fault test starts, kills and starts again."""

import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import urllib.request

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from broker_process import free_port, wait_until_ready  # noqa: E402

# The usual deadline of a wait. Some cases of the long suite tell two timeouts of the broker apart by it.
WAIT_SECONDS = 30 if os.environ.get("TEST_SUITE") == "long" else 120
# An environment in which the broker's long timeouts take a fifth of their time.
TIMEOUT_DIVISOR = 5
SHORT_TIMEOUTS = {"SLUICE_TEST_TIMEOUT_DIVISOR": str(TIMEOUT_DIVISOR)}


def sluice_binary():
    """The release build, wherever cargo puts it, or what SLUICE names."""
    if "SLUICE" in os.environ:
        return os.environ["SLUICE"]
    metadata = subprocess.run(
        ["cargo", "metadata", "--no-deps", "--format-version", "1"],
        cwd=HERE, check=True, capture_output=True,
    )
    return json.loads(metadata.stdout)["target_directory"] + "/release/sluice"


class Broker:
    """One data directory and the process that serves it; the port stays over restarts."""

    def __init__(self, data, output, flags=()):
        self.data = pathlib.Path(data)
        self.output = pathlib.Path(output)
        self.host = "127.0.0.1"
        # In front of the command, for another network namespace; added to the environment.
        self.prefix = []
        self.environment = {}
        self.port = free_port()
        self.admin_port = free_port()
        self.mqtt_port = free_port()
        self.flags = list(flags)
        self.process = None

    @property
    def bootstrap(self):
        return f"{self.host}:{self.port}"

    def spawn(self):
        """Starts the process without waiting for it."""
        command = [
            *self.prefix, sluice_binary(), "start", "--data-dir", str(self.data),
            "--kafka-listen", self.bootstrap,
            "--admin-listen", f"127.0.0.1:{self.admin_port}",
            "--mqtt-listen", f"127.0.0.1:{self.mqtt_port}", *self.flags,
        ]
        with open(self.output, "ab") as sink:
            self.process = subprocess.Popen(
                command, stdout=sink, stderr=sink, env=dict(os.environ, **self.environment))

    def start(self, seconds=WAIT_SECONDS):
        self.spawn()
        self.wait_until_ready(seconds)

    def wait_until_ready(self, seconds=WAIT_SECONDS):
        """Waits until the process that was spawned answers."""
        if not wait_until_ready(self.host, self.port, self.process, seconds):
            raise AssertionError(f"the broker did not start:\n{self.log()}")

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self, seconds=WAIT_SECONDS / 2):
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout=seconds)

    def is_running(self):
        return self.process.poll() is None

    def log(self):
        return self.output.read_text(errors="replace")[-8000:]

    def assert_no_panic(self):
        """Only the release build aborts at a panic; in other builds one thread may die unnoticed."""
        if self.output.exists():
            assert "panicked at" not in self.output.read_text(errors="replace"), self.log()

    def stored_bytes(self):
        """Bytes of all segments; those that retention removes meanwhile do not count."""
        total = 0
        for log in (self.data / "logs").glob("*/*.log"):
            with contextlib.suppress(FileNotFoundError):
                total += log.stat().st_size
        return total

    def metrics(self):
        """The Prometheus text of /metrics."""
        url = f"http://127.0.0.1:{self.admin_port}/metrics"
        with urllib.request.urlopen(url, timeout=60) as answer:
            return answer.read().decode()

    def metric(self, name):
        """The sum of all values of a family."""
        values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", self.metrics(), re.MULTILINE)
        assert values, f"{name} is not shown"
        return sum(map(float, values))

    def health(self):
        """Status code and text of /readyz."""
        url = f"http://127.0.0.1:{self.admin_port}/readyz"
        try:
            with urllib.request.urlopen(url, timeout=60) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
