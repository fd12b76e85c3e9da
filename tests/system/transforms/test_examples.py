"""The examples and the projects of `transform init`, built with the published SDKs."""

import json
import re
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


def new_project(directory, language, name):
    """Rust projects share their build directory, so each test has its own name."""
    command = [binary(), "transform", "init", name, "--lang", language]
    subprocess.run(command, cwd=directory, check=True)
    assert subprocess.run(command, cwd=directory, check=False).returncode == 2
    return directory / name


def build(project):
    """The module of a project, and the flags that it needs."""
    if (project / "Cargo.toml").exists():
        cargo(project, "build", "--release", "--target", TARGET)
        return BUILDS / TARGET / f"release/{project.name}.wasm", ["--memory", "512Ki"]
    go(project, "mod", "tidy")
    go(project, "build", "-o", "my-filter.wasm", GOOS="wasip1", GOARCH="wasm")
    return project / "my-filter.wasm", ["--memory", "16Mi"]


@pytest.mark.parametrize("language", ["rust", "go"])
def test_a_new_project_passes_its_test_builds_and_runs(broker, tmp_path, language):
    project = new_project(tmp_path, language, "my-filter")
    file, flags = build(project)
    {"rust": cargo, "go": go}[language](project, "test")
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


@pytest.mark.parametrize("language", ["rust", "go"])
def test_a_new_project_copies_all_else_and_rejects_what_is_not_json(tmp_path, language):
    file, flags = build(new_project(tmp_path, language, "my-copy"))
    # An unoptimised broker interprets a hundred times more slowly.
    flags += ["--timeout-ms", "30000"]
    exact = r'{"z":1.50,"ssn":1,"a":123456789012345678901234567890,"é\"":"{\"ssn\":\u0031}"}'
    cases = {
        exact: exact.replace('"ssn":1,', ""),
        '{"ssn":1,"email":2,"a":[[],{},{"ssn":{}}],"ssn":3}': '{"a":[[],{},{}]}',
        ' { "ssn" : 1 ,\t"a" : [ 1 , { "b" : 2 , "email" : [ ] } ] } ': '{"a":[1,{"b":2}]}',
        '[{"a":' * 60 + '{"ssn":1}' + "}]" * 60: '[{"a":' * 60 + "{}" + "}]" * 60,
        '{"ssn":' + "[" * 3000 + "]" * 3000 + "}": "{}",
    }
    written = trial(file, flags, cases).stdout.splitlines()
    assert ["".join(line.split()) for line in written] == list(cases.values())

    refused = ['"ssn"', '{"a":1', '{"ssn":tru}', '{} {"ssn":1}', "[" * 10_001 + "]" * 10_001]
    result = trial(file, flags, refused, check=False)
    assert result.stdout == "" and f"0 written, {len(refused)} rejected" in result.stderr
    # Each is an error of the module, which a trap would hide.
    reasons = [line for line in result.stderr.splitlines() if "input record" in line]
    assert len(reasons) == len(refused)
    assert all("transforming record failed" in reason for reason in reasons), reasons


@pytest.mark.parametrize(
    ("language", "source", "removal"),
    [("rust", "src/main.rs", "Ok(None)"), ("go", "main.go", "nil, nil")],
)
def test_a_new_project_masks_members_as_its_comment_says(tmp_path, language, source, removal):
    project = new_project(tmp_path, language, "my-mask")
    text = (project / source).read_text()
    [advice] = re.findall(r"To mask it, return `?(.*?\))`?\. ", text)
    masking = advice if language == "rust" else f"{advice}, nil"
    (project / source).write_text(text.replace(removal, masking))
    masked = trial(*build(project), ['{"ssn":{"a":1},"b":[{"c":2,"email":"x"}]}']).stdout
    assert masked == '{"ssn":"***","b":[{"c":2,"email":"***"}]}\n'
