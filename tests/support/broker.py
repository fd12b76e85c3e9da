"""A broker process on free loopback ports."""

import contextlib
import http.client
import json
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from .broker_process import free_port, wait_until_ready
from .command import binary, environment, run_sluice
from .local_socket import announced_path, connect
from .metrics import Metrics
from .waiting import PATIENCE_SECONDS

HOST = "127.0.0.1"


class Broker:
    """A broker with its configuration, log and data in `directory`.

    `settings` are configuration keys and `tables` is TOML text such as a [[mirror]]; both may be
    changed between starts. Ports and data survive a restart. `with` starts the broker and kills
    it at the end.
    """

    # Set by the fixture `kernel_clock`.
    clock_environment: Mapping[str, str] = {}

    def __init__(
        self,
        directory: Path,
        settings: Mapping[str, object] | None = None,
        tables: str = "",
        host: str = HOST,
    ) -> None:
        self.host = host
        # Put before the command, for example to enter a network namespace.
        self.prefix: list[str] = []
        # Flags and environment variables of every start.
        self.flags: list[str] = []
        self.environment: dict[str, str] = {}
        # Without the file, `settings` become flags, and `flags` may name another file.
        self.has_config_file = True
        self.start_seconds: float = PATIENCE_SECONDS
        self.stop_seconds: float = PATIENCE_SECONDS
        # Another build than the one under test.
        self.program: Path | None = None
        directory.mkdir(parents=True, exist_ok=True)
        self.data_dir = directory / "data"
        self.config_file = directory / "sluice.toml"
        self.log_file = directory / "sluice.log"
        self.kafka_port, self.mqtt_port, self.admin_port = free_port(), free_port(), free_port()
        self.bootstrap = f"{host}:{self.kafka_port}"
        self.admin_address = f"{host}:{self.admin_port}"
        self.settings: dict[str, object] = {
            "data.dir": str(self.data_dir),
            "kafka.listen": self.bootstrap,
            "mqtt.listen": f"{host}:{self.mqtt_port}",
            "admin.listen": self.admin_address,
            "memory": "130M",
            "shards": 1,
            "threads.pin": False,
            "group.initial.rebalance.delay.ms": 0,
            **(settings or {}),
        }
        self.tables = tables
        self.process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Broker:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.assert_no_panic()

    def assert_no_panic(self) -> None:
        """Only the release build aborts at a panic; in others one thread may die unnoticed."""
        if self.log_file.exists() and "panicked at" in self.log():
            raise AssertionError(f"the broker panicked:\n{self.log()}")

    def write_config(self) -> Path:
        """Writes the configuration file and returns its path."""
        # Quoted, because TOML does not allow the bare keys `memory` and `memory.lock` together.
        lines = [
            f'"{key}" = {json.dumps(value, ensure_ascii=False)}\n'
            for key, value in self.settings.items()
        ]
        self.config_file.write_text("".join(lines) + self.tables, encoding="utf-8")
        return self.config_file

    def spawn(self, *flags: str, variables: Mapping[str, str] | None = None) -> None:
        """Starts the process without waiting for it."""
        if self.is_running():
            raise AssertionError("the broker is already running")
        program = self.program or binary()
        variables = {**self.environment, **(variables or {})}
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                [*self.prefix, program, "start", *self._setting_flags(), *self.flags, *flags],
                env=environment({**self.clock_environment, **variables}),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def try_start(self, *flags: str, variables: Mapping[str, str] | None = None) -> int | None:
        """Returns None once the broker serves Kafka requests, or the exit code if it ends first."""
        self.spawn(*flags, variables=variables)
        return self.wait_until_serving()

    def wait_until_serving(self) -> int | None:
        """Waits for a process that was spawned. The result is that of `try_start`."""
        if self.process is None:
            raise AssertionError("the broker was never started")
        if wait_until_ready(self.host, self.kafka_port, self.process, self.start_seconds):
            return None
        if self.process.poll() is None:
            self.kill()
            raise TimeoutError(f"the broker did not become ready:\n{self.log()}")
        return self.process.returncode

    def start(self, *flags: str, variables: Mapping[str, str] | None = None) -> None:
        """Starts the broker and waits until it serves Kafka requests."""
        code = self.try_start(*flags, variables=variables)
        if code is not None:
            raise AssertionError(f"the broker exited with code {code}:\n{self.log()}")

    def send_signal(self, number: signal.Signals) -> int:
        """Sends a signal that ends the broker and returns the exit code."""
        if self.process is None:
            raise AssertionError("the broker was never started")
        self.process.send_signal(number)
        return self.process.wait(
            PATIENCE_SECONDS if number == signal.SIGKILL else self.stop_seconds
        )

    def stop(self) -> None:
        """Stops the broker with SIGTERM; it must exit with code 0."""
        code = self.send_signal(signal.SIGTERM)
        if code != 0:
            raise AssertionError(f"the broker exited with code {code}:\n{self.log()}")

    def kill(self) -> None:
        """Ends the broker with SIGKILL if it is running."""
        if self.process is not None:
            self.send_signal(signal.SIGKILL)

    def is_running(self) -> bool:
        """Whether the process exists; it may be paused."""
        return self.process is not None and self.process.poll() is None

    def stored_bytes(self) -> int:
        """Bytes of all segments; those that retention removes meanwhile do not count."""
        total = 0
        for log in (self.data_dir / "logs").glob("*/*.log"):
            with contextlib.suppress(FileNotFoundError):
                total += log.stat().st_size
        return total

    def log(self) -> str:
        """Standard output and standard error of all starts."""
        return self.log_file.read_text(encoding="utf-8", errors="replace")

    def admin(
        self, method: str, path: str, body: bytes | None = None, *, as_owner: bool = True
    ) -> tuple[int, str]:
        """Sends a request to the admin listener and returns the status and the body.

        As with a command, the owner's change goes through the local socket if there is one.
        """
        connection = http.client.HTTPConnection(
            self.host, self.admin_port, timeout=PATIENCE_SECONDS
        )
        if as_owner and method != "GET" and (local := announced_path(self.host, self.admin_port)):
            connection.sock = connect(local)
        try:
            connection.request(method, path, body)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def admin_json(self, path: str) -> Any:
        """The JSON body of a GET request that must succeed."""
        return json.loads(self._get(path))

    def metrics(self) -> Metrics:
        """Scrapes /metrics."""
        return Metrics(self._get("/metrics"))

    def client_variables(self) -> dict[str, str]:
        """The variables that point the client commands at this broker."""
        return {"SLUICE_BROKERS": self.bootstrap, "SLUICE_ADMIN": self.admin_address}

    def cli(
        self, *arguments: object, stdin: str = "", check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs a client command, such as `topic list`, against this broker."""
        return run_sluice(*arguments, stdin=stdin, variables=self.client_variables(), check=check)

    def status_text(self) -> str:
        """The output of `sluice status` on one line: where it wraps depends on the host name."""
        return " ".join(self.cli("status", check=False).stdout.split())

    def _setting_flags(self) -> list[str]:
        if self.has_config_file:
            return ["--config", str(self.write_config())]
        return [f"--{key.replace('.', '-')}={value}" for key, value in self.settings.items()]

    def _get(self, path: str) -> str:
        status, body = self.admin("GET", path)
        if status != 200:
            raise AssertionError(f"GET {path}: status {status}: {body}")
        return body
