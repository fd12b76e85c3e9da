"""`systemctl` for the service `sluice` on a `support.machine.Machine`, which has no systemd.

Like the unit, it runs the broker as the user `sluice` and waits for its notifications. It has no
sandbox and never restarts a broker; cross/tests covers the real unit.
"""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

PID, READY, STATUS = (Path("/run", f"sluice.{name}") for name in ("pid", "ready", "status"))
SOCKET = Path("/run/sluice.notify")
RUNTIME = "/run/sluice"
POLL_SECONDS = 0.02


def supervise() -> None:
    """Runs the broker until it exits, and keeps what it reports in files."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    listener.bind(str(SOCKET))
    listener.settimeout(0.1)
    SOCKET.chmod(0o777)
    broker = subprocess.Popen(
        ["sluice", "start"],
        cwd="/var/lib/sluice",
        env={
            "PATH": os.environ["PATH"],
            "NOTIFY_SOCKET": str(SOCKET),
            "RUNTIME_DIRECTORY": RUNTIME,
        },
        user="sluice",
        group="sluice",
        extra_groups=[],
        umask=0o077,
    )
    PID.write_text(str(broker.pid))
    while broker.poll() is None:
        with contextlib.suppress(TimeoutError):
            lines = listener.recv(65536).decode().splitlines()
            for line in lines:
                if line.startswith("STATUS="):
                    STATUS.write_text(line.removeprefix("STATUS="))
            if "READY=1" in lines:
                READY.touch()
    for file in (SOCKET, READY, PID):
        file.unlink(missing_ok=True)


def start() -> None:
    if PID.exists():
        return
    # ExecStartPre=
    subprocess.run(["chown", "-R", "sluice:", "/var/lib/sluice"], check=True)
    # RuntimeDirectory=
    subprocess.run(["install", "-d", "-o", "sluice", "-g", "sluice", RUNTIME], check=True)
    STATUS.write_text("")
    with Path("/run/sluice.log").open("ab") as log:
        command = [sys.executable, "-IS", __file__, "supervise"]
        supervisor = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
        )
    while not READY.exists():
        if supervisor.poll() is not None:
            sys.exit("Job for sluice.service failed.")
        time.sleep(POLL_SECONDS)


def stop() -> None:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        os.kill(int(PID.read_text()), signal.SIGTERM)
    while PID.exists():
        time.sleep(POLL_SECONDS)


def main(arguments: list[str]) -> None:
    match [word.removesuffix(".service") for word in arguments]:
        case ["supervise"]:
            supervise()
        case ["start", "sluice"]:
            start()
        case ["stop", "sluice"]:
            stop()
        case ["restart", "sluice"]:
            stop()
            start()
        case ["reload", "sluice"]:
            os.kill(int(PID.read_text()), signal.SIGHUP)
        case ["show" | "status", *_, "sluice"]:
            print(STATUS.read_text())
        case ["daemon-reload"]:
            pass
        case _:
            sys.exit(f"systemctl {' '.join(arguments)}: not available on a test machine")


if __name__ == "__main__":
    main(sys.argv[1:])
