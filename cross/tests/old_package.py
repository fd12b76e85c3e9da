"""The amd64 package of the last release, made by that release's own cross/build."""

import os
import shutil
import tempfile
from pathlib import Path

from artifacts import ROOT, run

from support.old_releases import LAST_RELEASE, clone, old_binary


def old_package():
    """Made once, and kept under target/."""
    package = ROOT / f"target/old-{LAST_RELEASE}/sluice.deb"
    if not package.exists():
        with tempfile.TemporaryDirectory() as scratch:
            source, program = Path(scratch, "source"), Path(scratch, "sluice")
            clone(LAST_RELEASE, source)
            # Debug information would take minutes to compress.
            run("strip", "-o", program, old_binary())
            variables = os.environ | {"CARGO_TARGET_DIR": scratch}
            run(source / "cross/build", "--binary", program, "x86-64", env=variables)
            [built] = Path(scratch, "dist/x86-64").glob("*.deb")
            package.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(built, package)
    return package
