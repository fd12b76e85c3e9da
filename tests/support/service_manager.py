"""The service manager's end of the sd_notify protocol."""

import socket
import tempfile
import threading
from pathlib import Path

from support import wait_until


class ServiceManager:
    """Collects the assignments, such as READY=1, that a broker sends to NOTIFY_SOCKET."""

    def __init__(self, watchdog_seconds: float = 2.0) -> None:
        # Not below tmp_path: the path of a Unix socket is limited to 107 bytes.
        self._directory = tempfile.TemporaryDirectory()
        path = str(Path(self._directory.name) / "notify")
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(path)
        self.variables = {"NOTIFY_SOCKET": path, "WATCHDOG_USEC": str(int(watchdog_seconds * 1e6))}
        self.lines: list[str] = []
        self._reader = threading.Thread(target=self._read)

    def __enter__(self) -> ServiceManager:
        self._reader.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.shutdown(socket.SHUT_RDWR)
        self._reader.join()
        self._socket.close()
        self._directory.cleanup()

    def _read(self) -> None:
        while message := self._socket.recv(4096):
            self.lines.extend(message.decode().splitlines())

    def wait_for(self, prefix: str, after: int = -1) -> int:
        """The index of the first line after index `after` that starts with `prefix`."""

        def matches() -> list[int]:
            indexes = range(after + 1, len(self.lines))
            return [index for index in indexes if self.lines[index].startswith(prefix)]

        return wait_until(matches, f"{prefix} from the broker")[0]
