"""An emulated machine that runs the broker on a Debian kernel. It reaches only the test."""

import lzma
import re
import shutil
import subprocess
import urllib.request
import zlib
from pathlib import Path
from typing import NamedTuple

from artifacts import CACHE, binary_of, run

from support import Metrics, free_port, wait_until
from support.broker_process import answers

# Ends a test that hangs. Emulation on a busy machine is very slow.
PATIENCE_SECONDS = 1200
# Where the guest finds the one port of the host that it may reach.
REMOTE_ADDRESS = "10.0.2.100:9092"
# In the order of their dependencies. A kernel may have some of them built in.
MODULES = (
    *("virtio_mmio", "virtio_blk", "failover", "net_failover", "virtio_net"),
    *("crc16", "crc32c_generic", "mbcache", "jbd2", "ext4"),
)
ARMHF_LIBRARIES = ("ld-linux-armhf.so.3", "libc.so.6", "libm.so.6", "libgcc_s.so.1")


class Board(NamedTuple):
    target: str
    architecture: str
    kernel: str
    page_kib: int
    qemu: str
    modules: tuple[str, ...] = MODULES
    console: str = "ttyAMA0"
    # The last word in the names of QEMU's virtio devices.
    transport: str = "device"


QEMU_64 = "qemu-system-aarch64 -machine virt -cpu"
QEMU_32 = "qemu-system-arm -machine virt,highmem=off -cpu"
BOARDS = {
    "arm64-4k": Board("aarch64", "arm64", "linux-image-arm64", 4, f"{QEMU_64} cortex-a72"),
    "arm64-16k": Board(
        "aarch64", "arm64", "linux-image-6.12-arm64-16k", 16, f"{QEMU_64} cortex-a76"
    ),
    "armv7": Board("armv7", "armhf", "linux-image-armmp", 4, f"{QEMU_32} cortex-a7"),
}


def boot_files(board, scratch):
    """A cached directory with the board's kernel, its modules and busybox."""
    modules_crc = zlib.crc32(" ".join(board.modules).encode())
    cached = CACHE / f"{board.kernel}-{modules_crc:08x}"
    if cached.exists():
        return cached
    # A private apt state, so that the host needs no foreign architecture.
    for name in ("state/lists/partial", "cache/archives/partial", "files/modules"):
        (scratch / name).mkdir(parents=True)
    (scratch / "state/status").touch()
    options = [
        f"-oDir::State={scratch}/state",
        f"-oDir::State::status={scratch}/state/status",
        f"-oDir::Cache={scratch}/cache",
        f"-oAPT::Architecture={board.architecture}",
        f"-oAPT::Architectures={board.architecture}",
    ]
    run("apt-get", *options, "update")
    dependencies = run("apt-cache", *options, "depends", board.kernel)
    kernel = re.search(r"linux-image-\S+", dependencies.split("\n", 1)[1])[0]
    run("apt-get", *options, "download", kernel, "busybox-static", cwd=scratch)
    tree, files = scratch / "tree", scratch / "files"
    for package in scratch.glob("*.deb"):
        run("dpkg-deb", "--extract", package, tree)
    shutil.copy(next(tree.glob("boot/vmlinuz-*")), files / "vmlinuz")
    shutil.copy(next(tree.glob("**/bin/busybox")), files / "busybox")
    for position, name in enumerate(board.modules):
        for path in tree.rglob(f"{name}.ko*"):
            content = (
                lzma.decompress(path.read_bytes()) if path.suffix == ".xz" else path.read_bytes()
            )
            (files / f"modules/{position:02}-{name}.ko").write_bytes(content)
    CACHE.mkdir(parents=True, exist_ok=True)
    shutil.move(files, cached)
    shutil.rmtree(scratch)
    return cached


def install_program(program, tree, name):
    """Copies a program of this machine to the guest's /bin, and its libraries to their paths."""
    run("strip", "-o", tree / "bin" / name, program)
    # It fails for a static binary.
    linked = subprocess.run(["ldd", program], capture_output=True, text=True, check=False)
    for library in re.findall(r"/(\S+) \(0x", linked.stdout):
        (tree / library).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(f"/{library}", tree / library)


def pack_initrd(tree, initrd):
    names = "\n".join(sorted(str(path.relative_to(tree)) for path in tree.rglob("*")))
    run("cpio", "-o", "-H", "newc", "-O", initrd, input=names, cwd=tree)


def restricted_network(forwards, remote_port):
    """QEMU's network back end. `forwards` maps ports of the host to ports of the guest."""
    network = "user,id=network,restrict=on"
    network += "".join(f",hostfwd=tcp:127.0.0.1:{a}-:{b}" for a, b in forwards.items())
    if remote_port:
        # QEMU joins the command's standard error to the connection.
        relay = f"socat -lf /dev/null STDIO TCP:127.0.0.1:{remote_port}"
        network += f",guestfwd=tcp:{REMOTE_ADDRESS}-cmd:{relay}"
    return network


class Machine:
    """Disks and ports survive `kill`. `settings` is TOML text for the broker."""

    cpus = 2

    def __init__(self, directory, board, megabytes, memory_max, settings, remote_port=None):
        self.directory, self.board = directory, board
        self.megabytes, self.memory_max, self.remote_port = megabytes, memory_max, remote_port
        self.kafka_port, self.mqtt_port, self.admin_port = free_port(), free_port(), free_port()
        self.bootstrap = f"127.0.0.1:{self.kafka_port}"
        self.boots = 0
        self.process = None
        self.boot_files = boot_files(board, directory / "apt")
        self._write_initrd()
        self._write_system_disk(settings)
        run("mke2fs", "-q", "-t", "ext4", "-L", "data", "-m", "0", directory / "data.img", "16G")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def _write_initrd(self):
        tree = self.directory / "initrd-tree"
        for name in ("bin", "data", "dev", "proc", "sys", "usr"):
            (tree / name).mkdir(parents=True)
        (tree / "lib").symlink_to("usr/lib")
        shutil.copy(self.boot_files / "busybox", tree / "bin")
        shutil.copytree(self.boot_files / "modules", tree / "modules")
        shutil.copy(Path(__file__).with_name("init"), tree)
        pack_initrd(tree, self.directory / "initrd")

    def _write_system_disk(self, settings):
        # On a disk, not in the initrd, so that the broker's code counts against its cgroup.
        tree = self.directory / "system-tree"
        for name in ("bin", "lib"):
            (tree / name).mkdir(parents=True)
        self._install_broker(tree)
        self._write_configuration(tree, settings)
        image = self.directory / "system.img"
        run("mke2fs", "-q", "-t", "ext4", "-b", "4096", "-L", "system", "-d", tree, image, "128M")

    def _install_broker(self, tree):
        (tree / "bin/sluice").write_bytes(binary_of(self.board.target))
        (tree / "bin/sluice").chmod(0o755)
        if self.board.target == "armv7":
            for name in ARMHF_LIBRARIES:
                shutil.copy(f"/usr/arm-linux-gnueabihf/lib/{name}", tree / "lib")

    def _write_configuration(self, tree, settings):
        (tree / "sluice.toml").write_text(
            'data.dir = "/data"\n'
            'kafka.listen = "0.0.0.0:9092"\n'
            f'kafka.advertise = "{self.bootstrap}"\n'
            'admin.listen = "0.0.0.0:9644"\n'
            'mqtt.listen = "0.0.0.0:1883"\n'
            "mqtt.anonymous = true\n" + settings
        )

    def _network(self):
        """QEMU's network back end, and the guest's address in it."""
        forwards = {self.kafka_port: 9092, self.mqtt_port: 1883, self.admin_port: 9644}
        return restricted_network(forwards, self.remote_port), "10.0.2.15/24"

    def boot(self):
        """Starts the machine and waits until the broker answers."""
        self.switch_on()
        self.wait_until(lambda: answers("127.0.0.1", self.kafka_port), "the broker to answer")

    def switch_on(self, prefix=()):
        """Returns when the broker's process exists. `prefix` is put before QEMU's command."""
        self.boots += 1
        network, address = self._network()
        # No CMA: Debian reserves it for graphics, which would take a quarter of the memory.
        parameters = f"console={self.board.console} quiet panic=-1 cma=0 no_timer_check"
        parameters += f" MEMORY_MAX={self.memory_max} ADDRESS={address}"
        command = [
            *prefix,
            *self.board.qemu.split(),
            *("-smp", str(self.cpus), "-m", str(self.megabytes), "-no-reboot"),
            *("-display", "none", "-monitor", "none", "-serial", "stdio"),
            *("-kernel", self.boot_files / "vmlinuz", "-initrd", "initrd", "-append", parameters),
            *("-netdev", network, "-device", f"virtio-net-{self.board.transport},netdev=network"),
        ]
        for disk in ("system", "data"):
            command += ["-drive", f"file={disk}.img,format=raw,if=none,id={disk}"]
            command += ["-device", f"virtio-blk-{self.board.transport},drive={disk}"]
        with self._console_file().open("wb") as console:
            self.process = subprocess.Popen(
                command,
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )
        self.wait_until(self._statuses, "the machine to boot")

    def kill(self):
        """Loses the guest's memory. Writes that reached the emulated disk stay, flushed or not."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def wait_until(self, condition, what):
        """Fails at once if the broker exits, which switches the machine off."""

        def checked():
            assert self.process.poll() is None, f"waiting for {what}:\n{self.console()}"
            return condition()

        return wait_until(checked, what, PATIENCE_SECONDS)

    def status(self):
        """The next report of the guest's init."""
        seen = len(self._statuses())
        line = self.wait_until(lambda: self._statuses()[seen:], "a status line")[-1]
        return {name: int(value) for name, value in re.findall(r"(\w+)=(\d+)", line)}

    def metrics(self):
        url = f"http://127.0.0.1:{self.admin_port}/metrics"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(url, timeout=PATIENCE_SECONDS) as response:
            return Metrics(response.read().decode())

    def console(self):
        return self._console_file().read_text(errors="replace")

    def _console_file(self):
        return self.directory / f"console-{self.boots}"

    def _statuses(self):
        return re.findall(r"STATUS((?: \w+=\d+)+) END", self.console())
