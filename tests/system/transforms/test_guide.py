"""The commands of docs/features/transforms/transforms.md work as written, and keep no secret."""

import os
import shutil

import pytest

from support import Broker
from support.guide import ROOT, Shell, blocks
from support.mqtt_client import PUBACK, Client
from support.producers import produce
from support.transforms import is_stored, read_until

PAGE, MODULES = "docs/features/transforms/transforms.md", "Writing a module"
SSN = "078-05-1120"
PERSON = f'{{"celsius":81,"ssn":"{SSN}","who":{{"email":"ada@example.com"}}}}'
BUILD_SECONDS = 900


@pytest.mark.default
def test_the_commands_and_the_table_for_built_ins(tmp_path):
    [table] = (one for one in blocks(PAGE, "toml") if "[[transform]]" in one.text)
    with Broker(tmp_path / "gateway", tables=table.text) as broker:
        shell = Shell(tmp_path / "shell", broker.client_variables())
        commands = [one.text for one in blocks(PAGE, "sh") if one.heading != MODULES]
        printed = "".join(shell.run(text).stdout for text in commands)
        guide = (ROOT / PAGE).read_text()
        for output in ['{"name":"Ada","ssn":null,"who":{"email":null}}', '{"name":"Ada"}']:
            assert output in guide and output in printed.splitlines()
        assert "\n21.8\n22.4\n" in printed and SSN not in printed

        sensor = Client(broker.mqtt_port, "sensor")
        sensor.publish("plant/boiler", PERSON, 1, 1)
        sensor.expect(PUBACK, 1)
        broker.cli("topic", "create", "raw")
        produce(broker, "raw", [PERSON])
        for topic in ("mqtt", "minutes", "alarms", "raw"):
            read_until(broker, topic, '{"celsius":81,"ssn":null,"who":{"email":null}}')
        assert not is_stored(broker, SSN)


def test_the_commands_that_build_and_deploy_a_project(broker, tmp_path):
    project, _ = blocks(PAGE, "sh", MODULES)
    shell = Shell(tmp_path / "shell", broker.client_variables() | {"CARGO_TARGET_DIR": "target"})
    # tests/install has added the target.
    shell.provide("rustup", 'test "$*" = "target add wasm32-wasip1"')
    printed = shell.run(project.text, seconds=BUILD_SECONDS).stdout
    assert SSN in (shell.cwd / "samples.jsonl").read_text()
    assert "boiler" in printed and SSN not in printed
    broker.cli("topic", "create", "people")
    produce(broker, "people", [PERSON])
    read_until(broker, "people", '{"celsius":81,"who":{}}')
    assert not is_stored(broker, SSN)


def test_the_commands_that_build_the_examples(tmp_path):
    _, examples = blocks(PAGE, "sh", MODULES)
    path = f"{ROOT / 'tests/.cache/go-toolchain/bin'}:{os.environ['PATH']}"
    shell = Shell(tmp_path, {"PATH": path, "CARGO_TARGET_DIR": "target"})
    ignored = shutil.ignore_patterns("target", "*.wasm")
    shutil.copytree(ROOT / "examples", shell.cwd / "examples", ignore=ignored)
    shell.run(examples.text, seconds=BUILD_SECONDS)
    assert {"redact.wasm", "filter.wasm"} <= {one.name for one in shell.cwd.rglob("*.wasm")}
