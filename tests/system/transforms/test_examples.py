"""The examples and the projects of `transform init`, built with the published SDKs."""

import json
import subprocess

import pytest

from support import binary, run_sluice
from support.producers import produce
from support.transforms import BUILDS, ROOT, TARGET, cargo, deploy, go, module, read_until


def trial(file, flags, lines, check=True):
    stdin = "".join(line + "\n" for line in lines)
    return run_sluice("transform", "test", "--file", file, *flags, stdin=stdin, check=check)


def outputs(name, flags, lines):
    return trial(module(name), flags, lines).stdout.splitlines()


@pytest.mark.default
def test_the_rust_examples_do_what_they_say():
    documents = [
        '{"ssn": "078-05-1120", "note": "\\"ssn\\": 1", "kin": [{"email": {"a": "}"}, "n": 2}]}',
        '{"\\u0073sn":7}',
    ]
    assert outputs("redact", ["--var", "FIELDS=ssn, email"], documents) == [
        '{"ssn": null, "note": "\\"ssn\\": 1", "kin": [{"email": null, "n": 2}]}',
        '{"\\u0073sn":null}',
    ]
    readings = [f'{key} {{"value":{value}}}' for key, value in ("a1", "b1", "a2", "a3", "a4")]
    flags = ["-f", "%k %v\\n", "--var", "DEADBAND=2"]
    assert outputs("deadband", flags, readings) == ['{"value":1}', '{"value":1}', '{"value":3}']
    assert outputs("convert", [], ['{"temperature": 212, "a": 1}', "{}"]) == [
        '{"temperature": 100.00, "a": 1}',
        "{}",
    ]
    flags = ["-f", "%k %v\\n", "--output-topic", "other,alarms"]
    assert outputs("route", flags, ["alarms/boiler 1", "pump 2"]) == ["alarms\t1", "other\t2"]


@pytest.mark.default
def test_a_trial_names_the_rejected_line_and_goes_on():
    result = trial(module("probe"), ["--output", "json"], ["file", "panic now", "log"], check=False)
    assert result.returncode == 1
    records = [json.loads(line) for line in result.stdout.splitlines()]
    assert [(one["offset"], one["value"]) for one in records] == [(0, "false"), (2, "log")]
    failure, printed, summary = result.stderr.splitlines()
    assert failure.startswith("sluice: input record 2: ") and "cannot handle panic now" in failure
    assert (printed, summary) == ("module: log", "sluice: 3 records read, 2 written, 1 rejected")


def test_the_go_example_runs_in_the_broker(broker, tmp_path):
    file = tmp_path / "filter.wasm"
    go(ROOT / "examples/go", "build", "-o", file, GOOS="wasip1", GOARCH="wasm")
    flags = "-i raw -o hot --memory 16Mi"
    assert "MATCH is not set" in deploy(broker, "go", file, flags, check=False).stderr
    deploy(broker, "go", file, flags + " --var MATCH=hot")
    # Enough to make Go collect garbage.
    values = [f"{('hot', 'cold')[number % 2]} {number:0900}" for number in range(1000)]
    for _ in range(6):
        produce(broker, "raw", values)
    produce(broker, "raw", ["hot end"])
    assert read_until(broker, "hot", "hot end") == values[::2] * 6 + ["hot end"]
    assert broker.metrics().total("sluice_transform_failures_total") == 0


@pytest.mark.parametrize("language", ["rust", "go"])
def test_a_new_project_passes_its_test_builds_and_runs(broker, tmp_path, language):
    command = [binary(), "transform", "init", "my-filter", "--lang", language]
    subprocess.run(command, cwd=tmp_path, check=True)
    assert subprocess.run(command, cwd=tmp_path, check=False).returncode == 2
    project = tmp_path / "my-filter"
    if language == "rust":
        cargo(project, "test")
        cargo(project, "build", "--release", "--target", TARGET)
        file, flags = BUILDS / TARGET / "release/my-filter.wasm", ["--memory", "512Ki"]
    else:
        file, flags = project / "my-filter.wasm", ["--memory", "16Mi"]
        go(project, "mod", "tidy")
        go(project, "test")
        go(project, "build", "-o", file, GOOS="wasip1", GOARCH="wasm")
    samples = (project / "samples.jsonl").read_text().splitlines()
    secrets = {"ssn", "email"}
    assert secrets < json.loads(samples[0]).keys()
    expected = [{k: v for k, v in json.loads(line).items() if k not in secrets} for line in samples]
    misspelt = trial(file, [*flags, "--var", "FIELD=ssn"], samples, check=False)
    assert misspelt.returncode == 1 and "unknown variable FIELD" in misspelt.stderr
    assert list(map(json.loads, trial(file, flags, samples).stdout.splitlines())) == expected

    # A name may be escaped or repeated, and a value may equal the name of a field.
    awkward = r'{"\u0073sn":1,"email":{"a":[2]},"email":3,"b":[{"ssn":4},"ssn"],"c":"ssn"}'
    cleaned = trial(file, [*flags, "--var", "FIELDS=ssn, email"], [awkward]).stdout
    assert json.loads(cleaned) == {"b": [{}, "ssn"], "c": "ssn"}
    # The module must fit a gateway with the default memory.
    deploy(broker, "project", file, " ".join([*flags, "-i raw -o clean"]))
    produce(broker, "raw", [*samples, "[]"])
    assert list(map(json.loads, read_until(broker, "clean", "[]"))) == [*expected, []]
