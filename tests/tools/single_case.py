"""Builds incrementally and runs one file or case, for `./tests/run PATH[::NAME] [ARGUMENT ...]`."""

import json
import os
import subprocess
import sys
from pathlib import Path

from tools.steps import ROOT, WORKSPACE, target_directory

# The suite's optimisation and its build of the dependencies, with an incremental workspace.
CARGO_OPTIONS = [
    *WORKSPACE,
    "--config=profile.test.incremental=true",
    "--config=profile.test.codegen-units=256",
]
CLIENT_ENVIRONMENTS = {"test_old_clients.py": "venv-old", "mqtt": "venv-mqtt"}
# The other folders install their tools on first use.
CLIENT_TOOLS = {
    "test_kcat.py": ["kcat"],
    "test_old_clients.py": ["python-old"],
    "mqtt": ["python-mqtt", "mosquitto", "mosquitto_pub", "mosquitto_sub"],
}


def build_broker() -> None:
    if not os.environ.get("SLUICE"):
        # Naming one test enables the features that all tests use.
        subprocess.run(["cargo", "build", *CARGO_OPTIONS, "--bins", "--test", "tidy"], check=True)
        binaries = target_directory() / "debug"
        os.environ |= {"SLUICE": str(binaries / "sluice"), "FAULTFS": str(binaries / "faultfs")}


def run_pytest(path: Path, name: str, arguments: list[str]) -> int:
    subprocess.run(["tests/install", "python"], check=True)
    build_broker()
    # The default suite's seed, so that its failures repeat.
    os.environ.setdefault("TEST_SEED", "1")
    case = f"{path}::{name}" if name else str(path)
    if path.is_relative_to("tests/clients"):
        for part in CLIENT_TOOLS.keys() & path.parts:
            subprocess.run(["tests/install", *CLIENT_TOOLS[part]], check=True)
        known = (CLIENT_ENVIRONMENTS.get(part) for part in path.parts)
        environment = next(filter(None, known), "venv")
        command = ["tests/with-broker", "sluice", "--shards", "2", "--"]
        command += [f"tests/.cache/{environment}/bin/pytest"]
    else:
        command = ["tests/.cache/venv/bin/pytest", "-q", "-rs", "--timeout=1800"]
        command += os.environ["TEST_SIZES"].split()
    return subprocess.run([*command, case, *arguments], check=False).returncode


def run_rust(path: Path, name: str, arguments: list[str]) -> int:
    """Builds only the test program that contains the file."""
    package = next(folder for folder in (path, *path.parents) if (folder / "Cargo.toml").exists())
    folder, *inside = path.relative_to(package).parts or ["src"]
    if folder == "tests" and inside:
        selection = [*CARGO_OPTIONS, "--test", Path(inside[0]).stem]
    else:
        options = [word for word in CARGO_OPTIONS if word.startswith("--config")]
        target = "--lib" if (package / "src/lib.rs").exists() else "--bins"
        selection = ["--locked", "--profile=test", *options, target]
        selection += ["--manifest-path", str(package / "Cargo.toml")]
    build = ["cargo", "test", *selection, "--no-run", "--message-format=json-render-diagnostics"]
    artifacts = map(json.loads, subprocess.check_output(build).splitlines())
    program = next(
        artifact["executable"]
        for artifact in artifacts
        if artifact.get("executable")
        and artifact["profile"]["test"]
        and Path(artifact["manifest_path"]).parent == ROOT / package
    )
    listing = subprocess.check_output([program, "--list", "--format", "terse"], text=True)
    tests = [line.removesuffix(": test") for line in listing.splitlines()]
    if name:
        tests = [test for test in tests if f"::{test}".endswith(f"::{name}")]
    else:
        modules = inside[1:] if folder == "tests" else inside
        modules = [module.removesuffix(".rs") for module in modules]
        prefix = "".join(
            f"{module}::" for module in modules if module not in ("lib", "main", "mod")
        )
        tests = [test for test in tests if test.startswith(prefix)]
    if not tests:
        print(f"tests/run: {path} has no test {name}".rstrip(), file=sys.stderr)
        return 2
    command = [program, "--exact", "--include-ignored", *arguments, *tests]
    return subprocess.run(command, cwd=package, check=False).returncode


def main(case: str, *arguments: str) -> int:
    file, _, name = case.partition("::")
    path = Path(os.path.relpath(ROOT / file, ROOT))
    if not path.exists():
        print(f"tests/run: {file} does not exist", file=sys.stderr)
        return 2
    is_python = path.suffix == ".py" or any(path.glob("test_*.py"))
    is_rust = path.suffix == ".rs" or (path.is_dir() and any(path.rglob("*.rs")))
    if not is_python and not is_rust:
        print(f"tests/run: {file} has neither Python nor Rust tests", file=sys.stderr)
        return 2
    try:
        return (run_pytest if is_python else run_rust)(path, name, list(arguments))
    except subprocess.CalledProcessError:
        return 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
