"""A machine with Sluice installed as by the package, on which a guide runs as it is written.

It is a set of namespaces with its own name, ports, processes, /etc, /run, /dev/shm and /var/lib.
Commands run as root, and the broker as the user `sluice`. In a guide, only `sudo sluice` sees the
owner's socket. Needs root.
"""

import re
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from support.loop_disk import UNSHARE_MOUNTS

from .command import binary
from .guide import ROOT, Block, blocks, guides
from .guide_edit import INSTRUCTION, edited
from .guide_output import compare, matches
from .installed import UNPACKED_PROGRAMS
from .waiting import PATIENCE_SECONDS, wait_until

_PATH = f"/run/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{UNPACKED_PROGRAMS}"
_ONLY_READS = re.compile(
    r"(sudo )?sluice (consume|losses|(\w+ )?status|mqtt topics|\w+ list|cluster members)\b"
    r"|(sudo )?sluice mirror verify |curl -s |grep "
)
# The verdict of these commands depends on the clock and the disk of this machine.
_MAY_FAIL = re.compile(r"sluice (fleet )?status\b")
_REPEAT_SECONDS = 0.2
_WITHOUT_SUDO = """
exec unshare -m sh -c 'mount -t tmpfs none /run/sluice && exec /run/bin/sluice "$@"' sh "$@"
"""
# Runs in the machine's directory. The machine ends when its standard input closes.
_BOOT = """
mount -t tmpfs -o mode=755 run /run
mount -t tmpfs shm /dev/shm
mkdir -p /run/bin/user /run/sluice /run/systemd/system
cp -a /etc /run/etc
mount --bind /run/etc /etc
mount --bind lib /var/lib
rm -rf /etc/sluice /etc/hosts /etc/hostname /etc/resolv.conf
cp hosts /etc/hosts
echo "$1" | tee /etc/hostname | xargs hostname
getent passwd sluice > /dev/null || useradd --system --no-log-init --user-group sluice
install -d /etc/sluice/conf.d /var/lib/sluice
install -m 644 "$2/systemd/sluice.toml" /etc/sluice
install -m 640 -g sluice /dev/null /etc/sluice/mqtt.passwords
touch /run/bin/sluice /run/sluice.log
mount --bind -o ro "$3" /run/bin/sluice
echo booted
cat; exit
"""


class Machine:
    """`network` is a prefix that enters a network namespace. The service is not started yet."""

    def __init__(
        self, directory: Path, name: str, network: Sequence[str], hosts: Mapping[str, str]
    ) -> None:
        self.name, self.home = name, directory / "home"
        self.variables = {"PATH": _PATH, "HOME": str(self.home), "LANG": "C.UTF-8"}
        # The manual's address of gw1 stands for the one that it has in this test.
        self._addresses = {"gw1=10.0.0.1": f"gw1={hosts.get('gw1', 'gw1')}"}
        for one in (self.home, directory / "lib"):
            one.mkdir(parents=True)
        lines = [f"{address} {host}\n" for host, address in hosts.items()]
        (directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))
        unshare = [*UNSHARE_MOUNTS, "--uts", "--pid", "--kill-child", "--mount-proc"]
        self._init = subprocess.Popen(
            [*network, *unshare, "bash", "-ec", _BOOT, "boot", name, ROOT, binary()],
            cwd=directory,
            env=self.variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        if self._init.stdout is None or self._init.stdout.readline() != b"booted\n":
            raise AssertionError(f"{name} did not boot")
        self.provide("sudo", 'PATH=${PATH#/run/bin/user:}; exec "$@"')
        self.provide("user/sluice", _WITHOUT_SUDO)
        self.provide("journalctl", "cat /run/sluice.log")
        systemctl = Path(__file__).with_name("systemctl.py")
        self.provide("systemctl", f'exec "{sys.executable}" -IS "{systemctl}" "$@"')

    def close(self) -> None:
        """Kills all processes of the machine."""
        if self._init.returncode is None:
            self._init.communicate()

    def is_on(self) -> bool:
        """False after `close`."""
        return self._init.poll() is None

    def path(self, absolute: str) -> Path:
        """A file of the machine, as this process reaches it."""
        return Path(f"/proc/{self._init.pid}/root{absolute}")

    def provide(self, name: str, script: str) -> None:
        """Puts a shell script in the place of a program."""
        file = self.path(f"/run/bin/{name}")
        file.write_text(f"#!/bin/sh\n{script}\n", encoding="utf-8")
        file.chmod(0o755)

    def attempt(self, text: str, answer: str = "PASSWORD") -> subprocess.CompletedProcess[str]:
        """Runs commands in the home directory until one fails. Every prompt gets `answer`."""
        assert self._init.poll() is None, f"{self.name} is off"
        pid = self._init.pid
        enter = ["nsenter", f"-t{pid}", "-m", "-u", "-n", f"-p/proc/{pid}/ns/pid_for_children"]
        # `set -e` ignores a failure before `&&`; the status of the last line shows one there.
        script = f'set -euo pipefail; cd; exec < <(yes "$0" 2>&-)\n{text}\n[ $? = 0 ]'
        return subprocess.run(
            [*enter, "bash", "-c", script, answer],
            env=self.variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=2 * PATIENCE_SECONDS,
            check=False,
        )

    def run(self, text: str, answer: str = "PASSWORD") -> str:
        """The output of commands that must succeed."""
        result = self.attempt(text, answer)
        if result.returncode != 0:
            log = self.path("/run/sluice.log").read_text()[-1500:]
            raise AssertionError(f"on {self.name}:\n{text}\n{result.stdout}{result.stderr}\n{log}")
        return result.stdout

    def wait_for(self, text: str, pattern: str) -> None:
        """Repeats commands until their output matches, whatever their exit code."""
        output = ""

        def matches() -> bool:
            nonlocal output
            result = self.attempt(text)
            output = result.stdout + result.stderr
            return re.search(pattern, output) is not None

        try:
            wait_until(matches, pattern)
        except TimeoutError:
            raise AssertionError(f"no `{pattern}` from:\n{text}\n{output}") from None

    def step(self, block: Block, answer: str = "PASSWORD") -> str:
        """Runs an `sh` block, and compares what it prints with the manual. Returns the output.

        Commands that only read are repeated until the output appears, as a reader would do.
        """
        block = block.replaced(self._addresses)
        text = f"exec 2>&1; PATH=/run/bin/user:$PATH\n{block.text}"
        if block.output is None:
            return self.run(text, answer)
        if not all(_ONLY_READS.match(command) for command in block.commands()):
            printed = self.run(text, answer)
            compare(block.text, block.output, printed)
            return printed
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            result = self.attempt(text, answer)
            is_expected = result.returncode == 0 or _MAY_FAIL.match(block.text)
            if is_expected and matches(block.output, result.stdout):
                return result.stdout
            if time.monotonic() > deadline:
                compare(block.text, block.output, result.stdout)
                raise AssertionError(f"exit code {result.returncode} of:\n{block.text}")
            time.sleep(_REPEAT_SECONDS)

    def follow(
        self,
        guide: str,
        heading: str | None = None,
        answer: str = "PASSWORD",
        replace: Mapping[str, str] | None = None,
    ) -> str:
        """Follows one section of a guide, or all but "Undo it". Returns the output.

        `replace` exchanges words of the example for those of this test, such as a gateway's name.
        """
        found = blocks(guides()[guide], heading=heading)
        steps = [block for block in found if heading or block.heading != "Undo it"]
        return self.follow_blocks(steps, answer, replace)

    def follow_blocks(
        self,
        steps: Iterable[Block],
        answer: str = "PASSWORD",
        replace: Mapping[str, str] | None = None,
    ) -> str:
        """Runs the commands among the blocks, and edits `site.toml`. Returns the output."""
        output = ""
        for block in steps:
            if block.language == "sh":
                output += self.step(block.replaced(replace or {}), answer)
            elif block.text.startswith(INSTRUCTION):
                file = self.home / "site.toml"
                file.touch()
                file.write_text(edited(file.read_text(encoding="utf-8"), block.text), "utf-8")
        return output
