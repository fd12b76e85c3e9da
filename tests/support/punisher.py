"""Fatal faults for one node at a time of a cluster, and their healing.

`partition` needs a cluster with namespaces; `full-disk` and `power-cut` need one with disks.
"""

import collections
import contextlib
import errno
import os
import random
import shutil
import signal
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from support.wall_clock import WallClock

from .cluster import BATCH_PREFIX, Cluster, Node
from .damage import KINDS, damage, used_bytes
from .waiting import wait_until

DAY_SECONDS = 86_400
# A replacement copies everything that a node held.
HEALING_SECONDS = 300
SEGMENTS = (".log", ".pack")


class PunishedNode(Node):
    """Always starts with the same configuration, which has no node id, and with its own clock."""

    def __init__(
        self, directory: Path, index: int, settings: Mapping[str, object], host: str
    ) -> None:
        super().__init__(directory, index, settings, host)
        self.clock = WallClock(directory)

    def __repr__(self) -> str:
        return f"node at {self.host}"

    def spawn(self, *flags: str, variables: Mapping[str, str] | None = None) -> None:
        known, self.node_id = self.node_id, None
        super().spawn(*flags, variables={**self.clock.environment, **(variables or {})})
        self.node_id = known


def flip_bit(path: Path, position: int, bit: int) -> Callable[[], bool]:
    """Returns a check of whether the file still has the wrong bit."""
    with path.open("r+b") as file:
        wrong = bytes([os.pread(file.fileno(), 1, position)[0] ^ (1 << bit)])
        os.pwrite(file.fileno(), wrong, position)
        os.fsync(file.fileno())

    def is_wrong() -> bool:
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            return os.pread(file.fileno(), 1, position) == wrong
        return False

    return is_wrong


def _has_bytes(path: Path, stored: bytes) -> bool:
    with contextlib.suppress(FileNotFoundError):
        return path.read_bytes() == stored
    return False


def batch_spans(segment: Path) -> list[range]:
    """The positions of each batch in a segment that is not packed."""
    stored, position, spans = segment.read_bytes(), 0, []
    while position + BATCH_PREFIX.size <= len(stored):
        _, length = BATCH_PREFIX.unpack_from(stored, position)
        if length <= 0:
            break
        spans.append(range(position, position + BATCH_PREFIX.size + length))
        position = spans[-1].stop
    return spans


def _batch_bytes(segment: Path) -> int:
    """The length of the batches in a segment, without its last, which may be incomplete."""
    if segment.suffix == ".pack":
        return segment.stat().st_size
    spans = batch_spans(segment)
    return spans[-1].start if spans else 0


class Punisher:
    """`strike` injects one fault; `heal` ends it and waits until the cluster is whole again."""

    def __init__(self, cluster: Cluster, chance: random.Random, names: list[str]) -> None:
        self.counts: collections.Counter[str] = collections.Counter()
        self._cluster, self._chance = cluster, chance
        faults = {
            "kill": self._kill,
            "pause": self._pause,
            "wipe": self._wipe,
            "flip-records": self._flip_records,
            "flip-metadata": self._flip_metadata,
            "damage-file": self._damage_file,
            "restore": self._restore,
            "full-disk": self._fill_disk,
            "partition": self._partition,
            "clock-jump": self._jump_clock,
            "power-cut": self._cut_power,
        }
        self._faults = {name: faults[name] for name in names or faults}
        self._pending: list[str] = []
        self._is_corrupt: Callable[[], bool] = lambda: False

    def strike(self, node: Node) -> None:
        """Each kind of fault occurs once, in random order, before any occurs again."""
        self._pending = self._pending or self._chance.sample(list(self._faults), len(self._faults))
        name = self._pending.pop()
        print(f"{time.strftime('%T', time.gmtime())} {name}: {node}", flush=True)
        self._faults[name](node)
        self.counts[name] += 1

    def heal(self) -> None:
        """Does only what a site does by itself: nobody runs a command."""
        if self._cluster.network:
            self._cluster.network.heal()
        for node in self._cluster.nodes:
            node.clock.set(0)
            if self._cluster.disks:
                self._ballast(node).unlink(missing_ok=True)
            if node.is_running() and node.is_paused:
                node.resume()
        problems: list[str] = []

        def is_whole() -> bool:
            time.sleep(0.2)
            problems[:] = ["a corrupt segment is still stored"] if self._is_corrupt() else []
            problems.extend(one for node in self._cluster.nodes for one in self._problems(node))
            return not problems

        try:
            wait_until(is_whole, "the cluster to be whole", HEALING_SECONDS)
        except TimeoutError as error:
            raise TimeoutError(f"{error}: {problems}") from None
        self._is_corrupt = lambda: False
        ids = {broker.host: broker.node_id for broker in self._cluster.metadata().brokers}
        for node in self._cluster.nodes:
            node.node_id = ids.get(node.host, node.node_id)

    def _problems(self, node: Node) -> list[str]:
        if not node.is_running():
            assert node.process is not None
            if (code := node.process.returncode) >= 0:
                self.counts[f"exit code {code}"] += 1
            elif code != -signal.SIGKILL:
                raise AssertionError(f"{node} crashed with signal {-code}")
            # As systemd does.
            node.spawn()
        try:
            if not node.is_ready():
                return [f"{node} is not ready"]
            return [f"{node}: {one}" for one in node.admin_json("/cluster")["health"]["problems"]]
        except (OSError, AssertionError) as error:
            return [f"{node}: {error}"]

    def _ballast(self, node: Node) -> Path:
        return self._cluster.disks[node.index].mount / "ballast"

    def _kill(self, node: Node) -> None:
        node.kill()

    def _pause(self, node: Node) -> None:
        node.pause()

    def _cut_power(self, node: Node) -> None:
        """Of one node, or of the whole site."""
        self._cluster.cut_power(*self._chance.choice([[node], self._cluster.nodes]))

    def _wipe(self, node: Node) -> None:
        node.kill()
        shutil.rmtree(node.data_dir)

    def _flip_records(self, node: Node) -> None:
        """Any bit of any stored batch, under a node that runs or is about to start."""
        is_killed = self._chance.random() < 0.5
        node.kill() if is_killed else node.pause()
        segments = sorted(one for one in node.data_dir.glob("logs/*/*") if one.suffix in SEGMENTS)
        lengths = {path: length for path in segments if (length := _batch_bytes(path))}
        if lengths:
            path = self._chance.choice(list(lengths))
            position, bit = self._chance.randrange(lengths[path]), self._chance.randrange(8)
            print(f"  bit {bit} of byte {position} of {path.relative_to(node.data_dir)}")
            self._is_corrupt = flip_bit(path, position, bit)
            self.counts["bits flipped in segments"] += 1
        if not is_killed:
            node.resume()

    def _flip_metadata(self, node: Node) -> None:
        """A bit in one of the engine's other files: journal, checkpoint, index or snapshot."""
        node.kill()
        by_kind = collections.defaultdict(list)
        for path in sorted([*node.data_dir.glob("journal/**/*"), *node.data_dir.glob("logs/*/*")]):
            if path.is_file() and path.suffix not in SEGMENTS:
                by_kind[path.suffix or path.name.rstrip("0123456789")].append(path)
        for paths in self._chance.sample(list(by_kind.values()), len(by_kind)):
            path = self._chance.choice(paths)
            if length := len(path.read_bytes().rstrip(b"\0")):
                position, bit = self._chance.randrange(length), self._chance.randrange(8)
                print(f"  bit {bit} of byte {position} of {path.relative_to(node.data_dir)}")
                flip_bit(path, position, bit)
                self.counts["bits flipped in other files"] += 1
                return

    def _take_image(self, node: Node) -> Path:
        """Copies the directory of a node, which then goes on for a moment and is killed."""
        image = node.config_file.with_name("image")
        shutil.rmtree(image, ignore_errors=True)
        node.pause()
        shutil.copytree(node.data_dir, image)
        node.resume()
        time.sleep(self._chance.uniform(0.5, 2))
        node.kill()
        return image

    def _damage_file(self, node: Node) -> None:
        """Any kind of file is missing, empty, cut short, zeroed or older."""
        image, by_kind = self._take_image(node), collections.defaultdict(list)
        for path in sorted(node.data_dir.rglob("*")):
            name = path.relative_to(node.data_dir)
            if path.is_file() and name.parts[0] != "corrupt" and used_bytes(path):
                by_kind[path.suffix or path.name.rstrip("0123456789")].append(name)
        name = self._chance.choice(self._chance.choice(list(by_kind.values())))
        kind = self._chance.choice([kind for kind in KINDS if kind != "flipped"])
        path = node.data_dir / name
        position = self._chance.randrange(used_bytes(path))
        print(f"  {name}: {kind} at {position}")
        damage(path, kind, position, image / name)
        if path.suffix in SEGMENTS and kind == "zeroed":
            stored = path.read_bytes()
            self._is_corrupt = lambda: _has_bytes(path, stored)

    def _restore(self, node: Node) -> None:
        """The whole directory is replaced by a copy from a moment ago."""
        image = self._take_image(node)
        shutil.rmtree(node.data_dir)
        shutil.copytree(image, node.data_dir)

    def _fill_disk(self, node: Node) -> None:
        with self._ballast(node).open("wb") as ballast:
            size, step = 0, 1 << 26
            while step >= 1024:
                try:
                    os.posix_fallocate(ballast.fileno(), size, step)
                    size += step
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    step //= 2

    def _partition(self, node: Node) -> None:
        cluster, others = self._cluster, self._cluster.others(node)
        kinds = [
            lambda: cluster.isolate(node),
            lambda: cluster.isolate(node, from_clients=True),
            lambda: cluster.drop([node], others),
            lambda: cluster.drop(others, [node]),
        ]
        self._chance.choice(kinds)()

    def _jump_clock(self, node: Node) -> None:
        """To 1970, or by an hour or a day in either direction."""
        shifts = [60 - time.time(), 3600, -3600, DAY_SECONDS, -DAY_SECONDS]
        node.clock.set(self._chance.choice(shifts))
