"""The files that cross/build has written, for the targets that cross/test names."""

import os
import subprocess
import tarfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CACHE = ROOT / "tests/.cache/cross"
DIST = Path(os.environ.get("CROSS_DIST", ROOT / "target/dist"))
TARGETS = os.environ.get("CROSS_TARGETS", "aarch64 armv7 x86-64").split()


def artifact(target, suffix):
    found = list((DIST / target).glob(f"*{suffix}"))
    assert len(found) == 1, f"expected one *{suffix} in {DIST / target}: run cross/build {target}"
    return found[0]


def binary_of(target):
    """The bytes of the binary in the tarball."""
    with tarfile.open(artifact(target, ".tar.gz")) as tar:
        [member] = [one for one in tar if one.name.endswith("/bin/sluice")]
        return tar.extractfile(member).read()


def run(*command, **options):
    """The output of a command that must succeed."""
    result = subprocess.run(
        list(map(str, command)), capture_output=True, text=True, check=False, **options
    )
    assert result.returncode == 0, f"{command}: {result.returncode}\n{result.stdout}{result.stderr}"
    return result.stdout
