"""WebAssembly modules, built from source with the published SDKs, and commands on transforms."""

import functools
import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from .installed import require
from .kafka import LATEST, OwnerConnection
from .waiting import wait_until

ROOT = Path(__file__).resolve().parents[2]
BUILDS = ROOT / "tests/.cache/guests"
NOT_LEADER = 6
TARGET = "wasm32-wasip1"


def cargo(directory, *arguments):
    """Runs cargo in a guest project. All share one target directory, so the SDK compiles once."""
    variables = os.environ | {"CARGO_TARGET_DIR": str(BUILDS)}
    subprocess.run(["cargo", *arguments], cwd=directory, env=variables, check=True)


def go(directory, *arguments, **variables):
    """Runs the Go toolchain that tests/install chose."""
    require("gofmt")
    installed = ROOT / "tests/.cache/go-toolchain/bin/go"
    command = installed if installed.exists() else shutil.which("go")
    subprocess.run([command, *arguments], cwd=directory, env=os.environ | variables, check=True)


@functools.cache
def _build(project):
    cargo(ROOT / project, "build", "--quiet", "--locked", "--release", "--target", TARGET)


def module(name):
    """The path of a module of examples/rust or tests/rust/guests."""
    is_example = (ROOT / f"examples/rust/src/bin/{name}.rs").exists()
    _build("examples/rust" if is_example else "tests/rust/guests")
    return BUILDS / TARGET / "release" / f"{name}.wasm"


def deploy(broker, name, guest, flags, check=True):
    """Deploys the module `guest`; `flags` are split at spaces. `broker` may be a cluster."""
    file = guest if isinstance(guest, Path) else module(guest)
    arguments = ["transform", "deploy", "--name", name, "--file", file, *flags.split()]
    return broker.cli(*arguments, check=check)


def deploy_builtin(broker: Any, name: str, builtin: str, flags: str, check: bool = True) -> Any:
    """Deploys a built-in; `flags` are split at spaces. `broker` may be a cluster."""
    arguments = ["transform", "deploy", "--name", name, "--builtin", builtin, *flags.split()]
    return broker.cli(*arguments, check=check)


def listed(broker):
    """The rows of `transform list` by name."""
    rows = json.loads(broker.cli("transform", "list", "--output", "json").stdout)
    return {row["name"]: row for row in rows}


def read(broker, topic, partition=0):
    """All records of a partition; none if its topic does not exist yet."""
    with OwnerConnection(broker.bootstrap) as connection:
        fields = {"topics": [{"name": topic}], "allow_auto_topic_creation": False}
        partitions = connection.ask("Metadata", 9, **fields).topics[0].partitions
        is_ready = partitions and all(one.leader_id >= 0 for one in partitions)
        # Apache Kafka names the leader of a new topic before that has opened the partition.
        if not is_ready or connection.try_offset(topic, partition, LATEST).error_code == NOT_LEADER:
            return []
        return connection.read(topic, partition)


def texts(records):
    """The values of records as text."""
    return [record.value.decode() for record in records]


def read_until(broker, topic, last, partition=0):
    """The values of a partition once `last` is among them."""

    def values_with_last():
        values = texts(read(broker, topic, partition))
        return values if last in values else None

    return wait_until(values_with_last, f"{last!r} in {topic}-{partition}")


def is_stored(broker, text):
    """Kills the broker, and tells whether its data directory or its log contains the text."""
    broker.kill()
    files = [path for path in broker.data_dir.rglob("*") if path.is_file()]
    return any(text.encode() in path.read_bytes() for path in [*files, broker.log_file])
