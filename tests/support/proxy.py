"""Debian's Tinyproxy on loopback, with a login. It opens tunnels only to this machine."""

import re
import subprocess
from pathlib import Path
from typing import Self

from . import free_port, wait_until


class Tinyproxy:
    """`with` starts and ends it."""

    def __init__(self, directory: Path) -> None:
        self.port, self.directory = free_port(), directory / "tinyproxy"
        self.directory.mkdir(parents=True)
        self.log_file, self.password_file = self.directory / "log", self.directory / "password"
        self.password_file.touch(0o600)
        self.password_file.write_text("tunnel\n")

    def __enter__(self) -> Self:
        allowed, config = self.directory / "allowed", self.directory / "config"
        allowed.write_text("^127\\.0\\.0\\.1$\n^localhost$\n")
        config.write_text(
            f'Listen 127.0.0.1\nPort {self.port}\nLogFile "{self.log_file}"\nLogLevel Info\n'
            f'BasicAuth gateway tunnel\nFilter "{allowed}"\nFilterDefaultDeny Yes\n'
        )
        self.log_file.touch()
        self._process = subprocess.Popen(["tinyproxy", "-d", "-c", config])
        try:
            wait_until(lambda: "Accepting connections" in self.log_file.read_text(), "the proxy")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def keys(self) -> dict[str, str]:
        """The keys of an uplink that uses it."""
        return {
            "proxy.url": f"http://127.0.0.1:{self.port}",
            "proxy.username": "gateway",
            "proxy.password.file": str(self.password_file),
        }

    def tunnels(self) -> list[str]:
        """`HOST:PORT` of each tunnel that was requested."""
        return re.findall(r": CONNECT (\S+) HTTP", self.log_file.read_text())
