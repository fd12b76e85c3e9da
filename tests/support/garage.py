"""Garage, an S3 store, on loopback. It has no update check, and tracing is off."""

import os
import subprocess
from pathlib import Path
from typing import Self

from support.broker_process import free_port

from .broker import HOST
from .s3 import NAME, installed
from .waiting import PATIENCE_SECONDS, wait_until

# Garage prescribes the form of both.
REGION, ACCESS_KEY, SECRET = "garage", "GK" + "1" * 24, "2" * 64
CREDENTIALS = f"aws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET}\n"


class Garage:
    """One node with one bucket. GARAGE names a program to use."""

    def __init__(self, directory: Path) -> None:
        self.port, self._directory = free_port(), directory
        self._command = [self.program(), "-c", directory / "garage.toml"]
        self._process: subprocess.Popen[bytes] | None = None

    @staticmethod
    def program() -> Path | None:
        """Installs it if that is possible."""
        return installed("garage", "garage")

    def __enter__(self) -> Self:
        directory, rpc = self._directory, f"{HOST}:{free_port()}"
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "garage.toml").write_text(f"""
            metadata_dir = "{directory}/meta"
            data_dir = "{directory}/data"
            db_engine = "sqlite"
            replication_factor = 1
            rpc_bind_addr = "{rpc}"
            rpc_public_addr = "{rpc}"
            rpc_secret = "{os.urandom(32).hex()}"
            s3_api = {{ api_bind_addr = "{HOST}:{self.port}", s3_region = "{REGION}" }}
        """)
        with (directory / "garage.log").open("ab") as log:
            self._process = subprocess.Popen([*self._command, "server"], stdout=log, stderr=log)
        try:
            wait_until(self._is_up, "Garage to start")
            node = self._run("node id -q").stdout.partition("@")[0]
            for command in [
                f"layout assign -z test -c 1G {node}",
                "layout apply --version 1",
                f"key import --yes {ACCESS_KEY} {SECRET}",
                f"bucket create {NAME}",
                f"bucket allow --read --write --key {ACCESS_KEY} {NAME}",
            ]:
                if (done := self._run(command)).returncode != 0:
                    raise AssertionError(f"garage {command}: {done.stderr}")
        except BaseException:
            self.__exit__()
            raise
        return self

    def _is_up(self) -> bool:
        if self._process is None or self._process.poll() is not None:
            raise AssertionError((self._directory / "garage.log").read_text())
        return self._run("status").returncode == 0

    def _run(self, arguments: str) -> subprocess.CompletedProcess[str]:
        command = [*self._command, *arguments.split()]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False
        )

    def __exit__(self, *_: object) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
