"""The code blocks of the manual, and a shell that runs them as they are written."""

import itertools
import re
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from .command import binary, environment
from .waiting import PATIENCE_SECONDS

ROOT = Path(__file__).resolve().parents[2]
_HEADING_OR_BLOCK = re.compile(r"^#+ ([^\n]+)$|^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Block:
    """A fenced block, with the nearest heading above it.

    `output` is the `text` block that follows an `sh` block in the same section, if there is one.
    """

    heading: str
    language: str
    text: str
    output: str | None = None

    def commands(self) -> list[str]:
        """The lines of the block, with continued lines joined."""
        return self.text.replace("\\\n", "").splitlines()

    def replaced(self, words: Mapping[str, str]) -> Block:
        """The block with other words in its commands and in its output."""
        text, output = self.text, self.output
        for old, new in words.items():
            text, output = text.replace(old, new), output and output.replace(old, new)
        return Block(self.heading, self.language, text, output)


def basic_pages() -> list[str]:
    """The pages for a site with one gateway, in the order of the manual's first page."""
    _, lists = (ROOT / "docs/README.md").read_text(encoding="utf-8").split("\n## ", 1)
    return [f"docs/{link}" for link in re.findall(r"\]\((.*?)\)", lists)]


def guides() -> dict[str, str]:
    """The path of each guide by its name. Those of features are in a column of their index."""
    pages = [page for page in basic_pages() if page.startswith("docs/guides/")]
    index = (ROOT / "docs/features/README.md").read_text(encoding="utf-8")
    for cell in re.findall(r"^\|.*?\|(.*?)\|", index, re.MULTILINE):
        pages += [f"docs/features/{link}" for link in re.findall(r"\]\((.*?)\)", cell)]
    return {Path(page).stem: page for page in pages}


def blocks(page: str, language: str | None = None, heading: str | None = None) -> list[Block]:
    """The blocks of a page such as `docs/start/site.md`, in order. Finding none fails the test."""
    found, current = [], ""
    parts = list(_HEADING_OR_BLOCK.finditer((ROOT / page).read_text(encoding="utf-8")))
    for match, following in itertools.zip_longest(parts, parts[1:]):
        if match[1]:
            current = match[1]
        elif language in (None, match[2]) and heading in (None, current):
            output = following[3] if following and following[2] == "text" else None
            found.append(Block(current, match[2], match[3], output if match[2] == "sh" else None))
    if not found:
        raise AssertionError(f"{page} has no block with language {language} under {heading}")
    return found


class Shell:
    """Runs blocks with bash, with the binary under test as `sluice`.

    It begins in the empty directory `directory/home`, and a `cd` lasts to the next block.
    `variables`, such as `Broker.client_variables()`, point the commands at a broker.
    """

    def __init__(self, directory: Path, variables: Mapping[str, str] | None = None) -> None:
        self.cwd = directory / "home"
        self.variables = dict(variables or {})
        self._programs = directory / "bin"
        self._cwd_file = directory / "cwd"
        for one in (self.cwd, self._programs):
            one.mkdir(parents=True)
        (self._programs / "sluice").symlink_to(binary())
        self.provide("sudo", 'exec "$@"')

    def provide(self, name: str, script: str) -> None:
        """Puts a shell script in the place of a program, such as `sudo` or `systemctl`."""
        file = self._programs / name
        file.write_text(f"#!/bin/sh\n{script}\n", encoding="utf-8")
        file.chmod(0o755)

    def run(
        self, text: str, stdin: str = "", seconds: float = PATIENCE_SECONDS
    ) -> subprocess.CompletedProcess[str]:
        """Runs the commands of a block. The first one that fails ends it and fails the test."""
        variables = environment(self.variables)
        variables["PATH"] = f"{self._programs}:{variables['PATH']}"
        # `set -e` ignores a failure before `&&`; the status of the last line shows one there.
        script = f'set -euo pipefail\n{text}\n[ $? = 0 ]\npwd > "{self._cwd_file}"\n'
        result = subprocess.run(
            ["bash", "-c", script],
            cwd=self.cwd,
            env=variables,
            input=stdin,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=seconds,
            check=False,
        )
        if result.returncode != 0:
            raise AssertionError(f"exit code {result.returncode} of:\n{text}\n{result.stderr}")
        self.cwd = Path(self._cwd_file.read_text(encoding="utf-8").rstrip("\n"))
        return result
