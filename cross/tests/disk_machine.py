"""An emulated x86-64 machine whose disk has a write cache and no FUA. It reaches only the test.

On such a disk, only a flush makes a write durable. QEMU counts the flushes that arrive.
"""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
from pathlib import Path

from artifacts import run
from machine import (
    PATIENCE_SECONDS,
    Board,
    boot_files,
    install_program,
    pack_initrd,
    restricted_network,
)

from support import Metrics, binary, free_port, wait_until

# In the order of their dependencies.
MODULES = (
    *("virtio_ring", "virtio", "virtio_pci_modern_dev", "virtio_pci_legacy_dev", "virtio_pci"),
    *("virtio_blk", "failover", "net_failover", "virtio_net"),
    *("crc16", "crc32c_generic", "mbcache", "jbd2", "ext4", "libcrc32c", "xfs", "overlay"),
    *("zstd_compress", "raid6_pq", "xor", "btrfs"),
    *("crc32_generic", "lz4_compress", "lz4hc_compress", "f2fs"),
    *("mtd", "bch", "nandcore", "nand", "nandsim", "ubi", "deflate", "lzo", "zstd", "ubifs"),
)
KERNEL = os.environ.get("CROSS_KERNEL", "linux-image-amd64")
QEMU = "qemu-system-x86_64 -cpu Nehalem"
BOARD = Board("x86-64", "amd64", KERNEL, 4, QEMU, MODULES, console="ttyS0", transport="pci")
DISK_BYTES = 512 << 20
MKFS = {
    "ext4": "mkfs.ext4 -q -F -b 4096 -E lazy_itable_init=0",
    "ext4-no-journal": "mkfs.ext4 -q -F -b 4096 -E lazy_itable_init=0 -O ^has_journal",
    "f2fs": "mkfs.f2fs -q -f",
    "btrfs": "mkfs.btrfs -q -f",
    "xfs": "mkfs.xfs -q -f",
}
DRIVER_VARIABLES = {"io_uring": "", "epoll": "MONOIO_FORCE_LEGACY_DRIVER=1"}


def missing_programs():
    programs = {"apt-get", "cpio", "qemu-system-x86_64", "socat", "strip", "ubimkvol"}
    programs.update(command.split()[0] for command in MKFS.values())
    return sorted(program for program in programs if not shutil.which(program))


class DiskMachine:
    """`with` boots it. The guest's `REMOTE_ADDRESS` leads to `remote_port` of the host."""

    def __init__(self, directory):
        self.directory = directory
        self.image = directory / "disk.img"
        self.console = directory / "console"
        self.kafka_port = free_port()
        self.mqtt_port = free_port()
        self.remote_port = free_port()
        self.bootstrap = f"127.0.0.1:{self.kafka_port}"

    def __enter__(self):
        files = boot_files(BOARD, self.directory / "apt")
        self._write_initrd(files)
        self._erase_disk()
        self._switch_on(files / "vmlinuz")
        try:
            self._wait_for_exit_code(0)
            self._ask_qemu("qmp_capabilities")
            cache = self.run("cat /sys/block/vda/queue/write_cache /sys/block/vda/queue/fua")
            assert cache.splitlines() == ["write back", "0"]
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.monitor.close()

    def attempt(self, command):
        """The exit code and the output of a line of shell in the guest."""
        position = self.console.stat().st_size
        self.process.stdin.write(f"{command}\n".encode())
        self.process.stdin.flush()
        return self._wait_for_exit_code(position)

    def run(self, command):
        code, output = self.attempt(command)
        assert code == 0, f"{command}: {code}\n{output}"
        return output

    def format(self, file_system, options="noatime"):
        """Mounts a new file system at /data."""
        self._erase_disk()
        run(*MKFS[file_system].split(), self.image)
        self.run(f"mount -t {file_system.split('-')[0]} -o {options} /dev/vda /data")

    def cover_with_overlay(self):
        self.run("mkdir /data/lower /data/upper /data/work")
        options = "lowerdir=/data/lower,upperdir=/data/upper,workdir=/data/work"
        self.run(f"mount -t overlay -o {options} overlay /data")

    def unmount(self):
        # The io_uring of a killed broker holds its files for a moment.
        self.run("while grep -q ' /data ' /proc/mounts; do umount /data || sleep 1; done")

    def configure(self, settings=""):
        lines = [
            'data.dir = "/data/sluice"',
            'memory = "130M"',
            'kafka.listen = "0.0.0.0:9092"',
            f'kafka.advertise = "{self.bootstrap}"',
            'mqtt.listen = "0.0.0.0:1883"',
            "mqtt.anonymous = true",
            *settings.splitlines(),
        ]
        self.run(f"printf '%s\\n' {shlex.join(lines)} >/sluice.toml")

    def start_broker(self, driver="io_uring"):
        self.run(f"{DRIVER_VARIABLES[driver]} sluice start -c /sluice.toml >>/log 2>&1 & broker=$!")
        is_ready = "wget -qO /dev/null http://127.0.0.1:9644/readyz"
        self.run(f"until {is_ready} || ! kill -0 $broker; do sleep 1; done")
        assert self.is_broker_running(), "the broker did not start"
        assert json.loads(self.get("/config"))["io_driver"] == driver

    def is_broker_running(self):
        return self.attempt("kill -0 $broker")[0] == 0

    def kill_broker(self):
        self.run("kill -9 $broker; wait $broker; broker=")

    def get(self, path):
        return self.run(f"wget -qO - http://127.0.0.1:9644{path}")

    def disk_metrics(self):
        return Metrics(self.get("/metrics | grep sluice_disk_"))

    def doctor(self):
        """The checks of `sluice doctor` by name."""
        _, output = self.attempt("sluice doctor -c /sluice.toml --output json 2>/dev/null")
        return {check["name"]: check for check in json.loads(output)["checks"]}

    def device_counters(self):
        """What has arrived at the disk, such as `flush_operations` and `wr_bytes`."""
        [disk] = self._ask_qemu("query-blockstats")
        return disk["stats"]

    def _write_initrd(self, files):
        tree = self.directory / "tree"
        for name in ("bin", "data", "dev", "proc", "sys"):
            (tree / name).mkdir(parents=True)
        shutil.copy(files / "busybox", tree / "bin")
        shutil.copytree(files / "modules", tree / "modules")
        shutil.copy(Path(__file__).with_name("disk-init"), tree / "init")
        install_program(binary(), tree, "sluice")
        install_program(shutil.which("ubimkvol"), tree, "ubimkvol")
        pack_initrd(tree, self.directory / "initrd")

    def _erase_disk(self):
        with self.image.open("wb") as image:
            image.truncate(DISK_BYTES)

    def _switch_on(self, kernel):
        ours, theirs = socket.socketpair()
        forwards = {self.kafka_port: 9092, self.mqtt_port: 1883}
        parameters = "console=ttyS0 loglevel=1 panic=-1 mitigations=off cryptomgr.notests"
        command = [
            *BOARD.qemu.split(),
            *("-m", "1024", "-no-reboot", "-nodefaults", "-display", "none", "-serial", "stdio"),
            *("-kernel", kernel, "-initrd", "initrd", "-append", f"{parameters} no_timer_check"),
            *("-chardev", f"socket,id=qmp,fd={theirs.fileno()}", "-mon", "qmp,mode=control"),
            *("-netdev", restricted_network(forwards, self.remote_port)),
            *("-device", "virtio-net-pci,netdev=network"),
            # Flushes are counted, but not passed on to the host's disk.
            *("-drive", f"file={self.image.name},format=raw,if=virtio,cache=unsafe"),
        ]
        with self.console.open("wb") as console, ours, theirs:
            self.monitor = ours.makefile("rw")
            self.process = subprocess.Popen(
                command,
                cwd=self.directory,
                stdin=subprocess.PIPE,
                stdout=console,
                stderr=console,
                pass_fds=[theirs.fileno()],
            )

    def _wait_for_exit_code(self, position):
        def find_end():
            text = self.console.read_bytes()[position:].decode(errors="replace")
            assert self.process.poll() is None, text
            return re.match(r"(?s)(.*)@@ exit (\d+)\n", text.replace("\r", ""))

        found = wait_until(find_end, "a command in the guest", PATIENCE_SECONDS)
        return int(found[2]), found[1]

    def _ask_qemu(self, command):
        print(json.dumps({"execute": command}), file=self.monitor, flush=True)
        while "return" not in (message := json.loads(self.monitor.readline())):
            assert "error" not in message, message
        return message["return"]
