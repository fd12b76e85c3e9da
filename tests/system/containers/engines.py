"""Debian's container engines, each with its own storage and in namespaces without a network."""

import contextlib
import os
import re
import subprocess
import sys
from pathlib import Path

from support import PATIENCE_SECONDS, wait_until
from support.guide import ROOT

sys.path.append(str(ROOT / "cross"))
import oci

PACKAGES = "busybox-static catatonit containerd docker-compose docker.io iptables podman skopeo"
PACKAGES += " mosquitto-clients"
VERSION = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
IMAGE = f"localhost/sluice:{VERSION}"
# Debian's Compose is a program of its own, and no plugin.
DOCKER = """#!/bin/sh
if [ "$1" = compose ]; then shift; exec /usr/bin/python3 /usr/bin/docker-compose "$@"; fi
exec /usr/bin/docker "$@"
"""
# The namespaces end, with all their processes, when standard input closes.
BOOT = """
ip link set lo up
mount -t tmpfs run /run
mkdir -p lib
mount --bind lib /var/lib
mount --make-rshared /
echo booted
cat; exit
"""


def install():
    script = f". cross/environment.sh; debian_packages {PACKAGES}"
    subprocess.run(["bash", "-ec", script], cwd=ROOT, check=True, capture_output=True)


def libraries_of(program):
    listed = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    paths = map(Path, re.findall(r"(/\S+) \(", listed))
    # The image has no ld.so.cache, so a compiler's own libraries move to a standard directory.
    return {
        str(path)[1:] if str(path).startswith("/lib") else f"usr/lib/{path.name}": path.read_bytes()
        for path in paths
    }


def image_of(program, directory, architecture="amd64"):
    """The archive that cross/build would write, with the libraries that a test build needs."""
    stage = directory / f"stage-{architecture}"
    (stage / "share/doc/sluice").mkdir(parents=True)
    (stage / "share/doc/sluice/third-party-licenses.gz").touch()
    (stage / "bin").mkdir()
    subprocess.run(["strip", "-o", stage / "bin/sluice", program], check=True)
    path = directory / f"sluice-{VERSION}-{architecture}.oci.tar"
    root = oci.root_files(stage) | libraries_of(program)
    path.write_bytes(oci.image(root, architecture, VERSION, 0))
    return path


def mosquitto_files():
    """A root file system that stands in for Mosquitto's image."""
    busybox, client = Path("/bin/busybox").read_bytes(), "/usr/bin/mosquitto_pub"
    files = {"bin/sh": busybox, "bin/sleep": busybox, client[1:]: Path(client).read_bytes()}
    return oci.archive(files | libraries_of(client), 0)


class Host:
    """A machine for the engines. `home` is the working directory of its commands."""

    def __init__(self, directory):
        self.home = directory / "home"
        (directory / "bin").mkdir()
        self.home.mkdir()
        (directory / "bin/docker").write_text(DOCKER)
        (directory / "bin/docker").chmod(0o755)
        path = f"{directory}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        self.variables = {"PATH": path, "HOME": str(self.home), "LANG": "C.UTF-8"}
        self.name = f"sluice-test-{os.getpid()}"
        unshare = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
        self.init = subprocess.Popen(
            [*unshare, "bash", "-ec", BOOT],
            cwd=directory,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self.init.stdout.readline() == b"booted\n"

    def close(self):
        self.init.communicate()
        for cgroup in Path("/sys/fs/cgroup").glob(f"**/{self.name}"):
            for directory, _, _ in os.walk(cgroup, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(directory)

    def attempt(self, script):
        pid = self.init.pid
        enter = ["nsenter", f"-t{pid}", "-m", "-n", f"-p/proc/{pid}/ns/pid_for_children"]
        return subprocess.run(
            [*enter, "bash", "-c", f"set -euo pipefail; cd\n{script}"],
            env=self.variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=3 * PATIENCE_SECONDS,
            check=False,
        )

    def run(self, script):
        result = self.attempt(script)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout

    def start_daemon(self, command, probe):
        self.run(f"setsid {command} >daemon.log 2>&1 &")
        wait_until(lambda: self.attempt(probe).returncode == 0, command)

    def start_docker(self):
        options = f"--storage-driver vfs --cgroup-parent /{self.name} --dns 127.0.0.1"
        self.start_daemon(f"dockerd {options}", "docker info")
