"""The binary under test and its command line."""

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from .waiting import PATIENCE_SECONDS


def binary() -> Path:
    """The binary that the variable SLUICE names, or else the release build of this checkout."""
    default = Path(__file__).resolve().parents[2] / "target/optimised/sluice"
    return Path(os.environ.get("SLUICE", default)).resolve()


def environment(variables: Mapping[str, str] | None = None) -> dict[str, str]:
    """The environment of this process without its SLUICE_* settings, plus `variables`."""
    inherited = {name: text for name, text in os.environ.items() if not name.startswith("SLUICE_")}
    return inherited | dict(variables or {})


def run_sluice(
    *arguments: object,
    stdin: str = "",
    variables: Mapping[str, str] | None = None,
    check: bool = True,
    prefix: Sequence[str] = (),
) -> subprocess.CompletedProcess[str]:
    """Runs a command to its end. With `check`, an exit code other than 0 fails the test."""
    result = subprocess.run(
        [*prefix, binary(), *map(str, arguments)],
        input=stdin,
        env=environment(variables),
        capture_output=True,
        encoding="utf-8",
        errors="replace",
        timeout=PATIENCE_SECONDS,
        check=False,
    )
    if check and result.returncode != 0:
        raise AssertionError(f"sluice {arguments}: exit code {result.returncode}\n{result.stderr}")
    return result
