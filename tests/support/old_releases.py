"""The source and the binary of an older release, for tests of upgrades and rollbacks.

`python3 tests/support/old_releases.py [COMMIT]` prints the path of the binary.
"""

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LAST_RELEASE = "44e6a251"
# These two store states that later releases convert, and that tests/release has not recorded.
RELEASE_0_2_0 = "42fb9c4d"
RELEASE_0_3_0 = "809d1856"
NAMES = {
    RELEASE_0_2_0: "RELEASE_0_2_0",
    RELEASE_0_3_0: "RELEASE_0_3_0",
    LAST_RELEASE: "LAST_RELEASE",
}
# The settings of a cluster that stays open to nodes of the last release.
HELD_BACK = {"cluster.protocol.version": 3}


def clone(commit: str, directory: Path) -> None:
    """Checks out a commit of this repository in a new directory."""
    known = ["git", "cat-file", "-e", f"{commit}^{{commit}}"]
    if subprocess.run(known, cwd=ROOT, capture_output=True, check=False).returncode != 0:
        raise RuntimeError(f"the git history lacks commit {commit}: run `git fetch --unshallow`")
    subprocess.run(["git", "clone", "-q", "--shared", "-n", ROOT, directory], check=True)
    subprocess.run(["git", "checkout", "-q", "--detach", commit], cwd=directory, check=True)


def old_binary(commit: str = LAST_RELEASE) -> Path:
    """The file that a variable names, or else a debug build, made once under target/."""
    if os.environ.get("TEST_SUITE") == "default":
        raise RuntimeError("an old release takes minutes to build: move the test to the long suite")
    if named := os.environ.get(f"{NAMES[commit]}_BINARY"):
        return Path(named).resolve(strict=True)
    directory = ROOT / "target" / f"old-{commit}"
    directory.mkdir(parents=True, exist_ok=True)
    program, source = directory / "sluice", directory / "source"
    # Tests run in parallel.
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not program.exists():
            shutil.rmtree(source, ignore_errors=True)
            clone(commit, source)
            build = ["cargo", "build", "--locked", "-p", "sluice", "--target-dir", "target"]
            subprocess.run(build, cwd=source, check=True)
            (source / "target/debug/sluice").rename(program)
            shutil.rmtree(source)
    return program


def releases_named_in(files: Iterable[Path]) -> list[str]:
    """The releases whose binaries these test files run."""
    texts = (path.read_text() for path in files if path.is_file())
    text = "".join(text for text in texts if "old_binary" in text)
    text = text.replace("old_binary()", "LAST_RELEASE")
    return [commit for commit, name in NAMES.items() if name in text]


if __name__ == "__main__":
    print(old_binary(*sys.argv[1:]))
