"""The steps of the long suite, and the cases of those that are not folders of pytest tests."""

import json
import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MINUTE, HOUR = 60, 3600
CASE_SECONDS = 30 * MINUTE
PROFILE = ["--locked", "--profile=test", f"--config={ROOT}/tests/suite.toml"]
WORKSPACE = [*PROFILE, "--workspace", "--exclude", "benchmark"]
KAFKA_SUITES = ["confluent", "kcat", "kafka-python", "wire", "aiokafka", "old", "cli"]
KAFKA_SUITES += ["java", "tools", "kafkajs", "go"]
MQTT_SUITES = ["mqtt", "mqttjs"]
NIGHTLY = "nightly-2026-04-14"


@dataclass(frozen=True)
class Case:
    """A command that passes if it exits with 0."""

    name: str
    command: list[str]
    variables: dict[str, str] = field(default_factory=dict)
    seconds_max: float = CASE_SECONDS
    # Whether other cases may run beside it: it measures no time, and builds nothing.
    is_parallel: bool = False
    directory: Path = ROOT


@dataclass(frozen=True)
class Step:
    """Either a function that lists commands, or a folder of pytest tests."""

    cases: Callable[[], list[Case]] | Path
    runs_broker: bool = False


def target_directory() -> Path:
    command = ["cargo", "metadata", "--no-deps", "--format-version", "1"]
    return Path(json.loads(subprocess.check_output(command, cwd=ROOT))["target_directory"])


def shell(name: str, script: str, seconds_max: float = CASE_SECONDS, **variables: str) -> Case:
    return Case(name, ["bash", "-c", script], variables, seconds_max)


def style() -> list[Case]:
    documents = "cargo doc --locked --workspace --no-deps --document-private-items"
    flags = "-D warnings -A rustdoc::private_intra_doc_links"
    return [
        shell("style: clippy", "cargo clippy --locked -p benchmark --all-targets -- -D warnings"),
        shell("style: rustdoc", documents, RUSTDOCFLAGS=flags),
    ]


def rust_cases(artifact: dict) -> list[Case]:
    """One case for each test of a test program, named as `./tests/run` takes it."""
    program, source = artifact["executable"], Path(artifact["target"]["src_path"])
    directory = Path(artifact["manifest_path"]).parent
    listing = subprocess.check_output([program, "--list", "--format", "terse"], text=True)
    # Only the crates that do I/O have bounds on time.
    is_timed = directory.is_relative_to(ROOT / "daemon")
    return [
        Case(
            f"{source.relative_to(ROOT)}::{name}",
            [program, "--exact", name, "--include-ignored", "--nocapture"],
            {"TEST_TIMING": "1"} if is_timed else {},
            HOUR,
            not is_timed,
            directory,
        )
        for name in (line.removesuffix(": test") for line in listing.splitlines())
    ]


def with_each_clock(cases: list[Case]) -> list[Case]:
    """The mirror's simulator draws the clock from the seed, which is fixed in a scripted test."""
    return [
        replace(case, name=f"{case.name}[{clock}]", variables={"TEST_CLOCK": clock})
        for case in cases
        if case.name.startswith("mirror/tests/simulation/")
        for clock in ("synchronised", "unsynchronised")
    ]


def unit() -> list[Case]:
    build = ["cargo", "test", *WORKSPACE, "--tests", "--no-run"]
    output = subprocess.check_output([*build, "--message-format=json-render-diagnostics"], cwd=ROOT)
    artifacts = [json.loads(line) for line in output.splitlines()]
    programs = [
        entry for entry in artifacts if entry.get("executable") and entry["profile"]["test"]
    ]
    programs.sort(key=lambda entry: entry["target"]["src_path"])
    cases = [case for program in programs for case in rust_cases(program)]
    return [
        *cases,
        *with_each_clock(cases),
        Case("unit: examples in comments", ["cargo", "test", *WORKSPACE, "--doc"]),
        shell("unit: benchmark", "cargo test --locked -p benchmark"),
    ]


def fuzz() -> list[Case]:
    script = "FUZZ_SECONDS=${FUZZ_SECONDS:-60} FUZZ_SEED=${FUZZ_SEED:-$TEST_SEED} tests/fuzz-run"
    return [shell("fuzz", script, HOUR)]


def client_cases(title: str, broker: str, suites: list[str], **variables: str) -> list[Case]:
    command = ["tests/with-broker", *broker.split(), "--", "tests/clients/run"]
    is_parallel = "TEST_TIMING" not in variables
    return [
        Case(f"{title}: {suite}", [*command, suite], variables, is_parallel=is_parallel)
        for suite in suites
    ]


def clients() -> list[Case]:
    suites, legacy = KAFKA_SUITES + MQTT_SUITES, {"MONOIO_FORCE_LEGACY_DRIVER": "1"}
    return [
        *client_cases("clients, 1 shard, timed", "sluice --shards 1", suites, TEST_TIMING="1"),
        *client_cases("clients, 2 shards", "sluice --shards 2", suites),
        *client_cases("clients, without io_uring", "sluice --shards 1", suites, **legacy),
    ]


def miri() -> list[Case]:
    """An allocator makes pointers from addresses, so Miri's aliasing model does not apply."""
    script = f"""
        rustup toolchain install --no-self-update --profile minimal -c miri,rust-src {NIGHTLY} &&
        cargo +{NIGHTLY} miri test --locked --lib --manifest-path tests/rust/miri/Cargo.toml \\
            --target-dir "$TARGET" -- allocator cached_system"""
    flags = "-Zmiri-permissive-provenance -Zmiri-disable-stacked-borrows -Zmiri-ignore-leaks"
    return [shell("miri: allocator", script, MIRIFLAGS=flags, TARGET=str(target_directory()))]


def cross_cases(step: str, *parts: str) -> list[Case]:
    """`numa` and `sockets` need the static build, not the binary under test."""
    prefixes = dict.fromkeys(["numa", "sockets"], "env -u SLUICE ")
    scripts = {part: f"{prefixes.get(part, '')}cross/test {part}" for part in parts}
    return [shell(f"{step}: {part}", script, 4 * HOUR) for part, script in scripts.items()]


def cross() -> list[Case]:
    parts = "dependencies workflows rust-version yocto packages numa sockets disks reproducible"
    return cross_cases("cross", *parts.split())


def figures() -> list[Case]:
    """The benchmarks that have bounds."""
    return [
        shell("figures", "tests/bench gates", 2 * HOUR),
        shell("figures: reads", "tests/bench reads", HOUR),
    ]


def all_steps() -> dict[str, Step]:
    """In the order in which they run. `tests/run` names the folders in TEST_FOLDERS."""
    folders = map(Path, os.environ["TEST_FOLDERS"].split())
    return {
        "style": Step(style),
        "unit": Step(unit),
        "fuzz": Step(fuzz),
        "clients": Step(clients, runs_broker=True),
        **{folder.name: Step(ROOT / folder, runs_broker=True) for folder in folders},
        "figures": Step(figures, runs_broker=True),
        "install": Step(lambda: [shell("install", "tests/install-from-git", HOUR)]),
        "kafka": Step(lambda: client_cases("Apache Kafka", "kafka", KAFKA_SUITES), True),
        "miri": Step(miri),
        "arm": Step(lambda: cross_cases("arm", "clients", "vm"), runs_broker=True),
        "cross": Step(cross),
    }
