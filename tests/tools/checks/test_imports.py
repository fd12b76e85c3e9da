"""Test files share code through tests/support, and never import each other."""

import ast
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


def imported_test_modules(source):
    """The test modules that a Python source imports, at any depth."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return [name for name in names if any(part.startswith("test_") for part in name.split("."))]


def test_no_file_imports_a_test_file():
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.py"]
    paths = [ROOT / name for name in subprocess.check_output(command, cwd=ROOT, text=True).split()]
    assert Path(__file__).resolve() in paths
    imports = {path: imported_test_modules(path.read_text()) for path in paths if path.exists()}
    assert {path: names for path, names in imports.items() if names} == {}


@pytest.mark.parametrize(
    "source",
    [
        "import test_kill",
        "from test_kill import cycles",
        "from storage.test_kill import cycles",
        "from storage import test_kill",
        "def helper():\n    from . import test_kill",
    ],
)
def test_each_form_of_import_is_found(source):
    assert imported_test_modules(source)
