"""What the Yocto recipe repeats from the rest of the repository is up to date."""

import hashlib
import re
import subprocess
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.default

ROOT = Path(__file__).resolve().parents[3]
RECIPE = (ROOT / "yocto/meta-sluice/recipes-connectivity/sluice/sluice_git.bb").read_text()


def test_the_crate_list_matches_the_lock_file():
    subprocess.run([ROOT / "yocto/update-crates", "--check"], check=True)


def test_the_recipe_has_the_current_version_and_licence():
    package = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]
    assert f'PV = "{package["version"]}+git"' in RECIPE
    assert f'LICENSE = "{package["license"]}"' in RECIPE
    assert f"md5={hashlib.md5((ROOT / 'LICENSE').read_bytes()).hexdigest()}" in RECIPE


def test_the_files_that_the_recipe_installs_exist():
    paths = re.findall(r"\$\{S\}/(\S+)", RECIPE)
    assert paths and [path for path in paths if not (ROOT / path).is_file()] == []
