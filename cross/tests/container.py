"""A minimal Debian 12 that boots systemd in systemd-nspawn, by default without a network.

Needs root.
"""

import contextlib
import os
import shutil
import subprocess
import zlib
from pathlib import Path

from artifacts import CACHE, run

from support import PATIENCE_SECONDS, wait_until

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
SOURCES = (Path("/etc/apt/sources.list.d/debian.sources"), Path("/etc/apt/sources.list"))
PACKAGES = "systemd,systemd-sysv,procps,mosquitto-clients,sudo"
# The hierarchies in which systemd keeps its units.
CGROUPS = [Path("/sys/fs/cgroup", name) for name in ("systemd", "unified", ".")]


def base_system(scratch):
    """A cached root file system, from the mirrors and with the apt settings of this machine."""
    cached = CACHE / f"bookworm-{zlib.crc32(PACKAGES.encode()):08x}.tar"
    if not cached.exists():
        settings = scratch / "apt.conf"
        settings.write_text(run("apt-config", "dump", "--no-empty", "Acquire"))
        run(
            *("mmdebstrap", "--variant=minbase", f"--aptopt={settings}"),
            f"--include={PACKAGES}",
            *("bookworm", scratch / cached.name, *[path for path in SOURCES if path.exists()][:1]),
        )
        CACHE.mkdir(parents=True, exist_ok=True)
        shutil.move(scratch / cached.name, cached)
    return cached


class Container:
    """`with` boots it. Its files are in `root` and survive `reboot`.

    `network` is a command that enters a network namespace, such as `Network.prefix`.
    """

    def __init__(self, directory, network=()):
        self.network = list(network)
        name = f"sluice-test-{os.getpid()}-{id(self)}"
        # Two containers in one cgroup would stop each other's services.
        self.cgroups = [one / name for one in CGROUPS if (one / "cgroup.procs").exists()]
        self.root = directory / "root"
        self.console = directory / "console"
        self.root.mkdir()
        run("tar", "-C", self.root, "-xf", base_system(directory))

    def __enter__(self):
        enter = "".join(f"mkdir -p {one}; echo $$ >{one}/cgroup.procs; " for one in self.cgroups)
        with self.console.open("ab") as console:
            self.nspawn = subprocess.Popen(
                ["sh", "-ec", f'{enter}exec "$@"', "sh", *self.network]
                + ["systemd-nspawn", "--quiet", "--register=no", "--keep-unit"]
                + (["--resolv-conf=off"] if self.network else ["--private-network"])
                + ["--link-journal=no", "--directory", self.root, "--boot"],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )
        try:
            self.init = wait_until(self._init_process, "systemd to start")
            wait_until(self._has_booted, "the container to boot")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        # On SIGTERM nspawn shuts the container down.
        self.nspawn.terminate()
        self.nspawn.wait(PATIENCE_SECONDS)
        for cgroup in self.cgroups:
            for directory, _, _ in os.walk(cgroup, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(directory)

    def reboot(self):
        self.__exit__()
        self.__enter__()

    def attempt(self, script):
        """Runs shell commands as root."""
        return subprocess.run(
            ["nsenter", "--all", "--target", self.init, "/bin/sh", "-ec", script],
            env={"PATH": PATH, "DEBIAN_FRONTEND": "noninteractive"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=5 * PATIENCE_SECONDS,
            check=False,
        )

    def run(self, script):
        """The output of shell commands that must succeed."""
        result = self.attempt(script)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}{self.journal()}"
        return result.stdout.strip()

    def service(self, name):
        """A property of sluice.service."""
        return self.run(f"systemctl show --value --property {name} sluice")

    def journal(self):
        return self.attempt("journalctl --no-pager --unit sluice").stdout

    def _init_process(self):
        assert self.nspawn.poll() is None, self.console.read_text()
        children = subprocess.run(
            ["pgrep", "--exact", "--parent", str(self.nspawn.pid), "systemd"],
            capture_output=True,
            text=True,
            check=False,
        )
        return children.stdout.strip()

    def _has_booted(self):
        return self.attempt("systemctl is-system-running").stdout.strip() in ("running", "degraded")
