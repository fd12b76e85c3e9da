"""What the Yocto recipe repeats from the rest of the repository is up to date."""

import hashlib
import re
import subprocess
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.default

ROOT = Path(__file__).resolve().parents[3]
RECIPES = ROOT / "yocto/meta-sluice/recipes-connectivity/sluice"
RECIPE = (RECIPES / "sluice_git.bb").read_text()
PACKAGE = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]


def test_the_crate_list_matches_the_lock_file():
    subprocess.run([ROOT / "yocto/update-crates", "--check"], check=True)


def test_the_recipe_has_the_current_version_and_licence():
    binary_recipe = (RECIPES / f"sluice-bin_{PACKAGE['version']}.bb").read_text()
    assert f'PV = "{PACKAGE["version"]}+git"' in RECIPE
    assert f'LICENSE = "{PACKAGE["license"]}"' in (RECIPES / "sluice.inc").read_text()
    checksum = f"md5={hashlib.md5((ROOT / 'LICENSE').read_bytes()).hexdigest()}"
    assert checksum in RECIPE
    assert checksum in binary_recipe


def test_the_files_that_the_recipe_installs_exist():
    paths = re.findall(r'\$\{S\}/([^\s"]+)', RECIPE)
    assert paths and [path for path in paths if not (ROOT / path).is_file()] == []
