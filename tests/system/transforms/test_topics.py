"""Transforms between topics: exactly once, hostile modules, and the commands that manage them."""

import itertools
import pathlib

import pytest

from support import Broker, run_sluice, wait_until
from support.kafka import Connection, batch
from support.producers import produce, records_of
from support.transforms import deploy, listed, module, read, read_until, texts

HOSTILE = {
    "panic": "trap",
    "loop": "timeout",
    "memory": "memory",
    "stack": "stack",
    "flood": "output",
    "pointer": "interface",
}


@pytest.mark.default
def test_each_output_stands_once_and_in_order_over_kills(broker, seeded, kills):
    broker.cli("topic", "create", "in", "--partitions", 2)
    broker.cli("topic", "create", "merged")
    deploy(broker, "copy", "probe", "-i in -o split,merged --var SUFFIX=! --var DROP=7")
    sent, numbers = ([], []), itertools.count()
    for cycle in range(kills):
        for partition in seeded.choices((0, 1), k=6):
            values = [f"{partition} {next(numbers)}" for _ in range(seeded.randrange(1, 40))]
            values.append(f"panic {next(numbers)}.")
            produce(broker, "in", values, partition)
            sent[partition].extend(values)
        if cycle % 2:
            # Outputs are stored and the checkpoint is not, so they must be recognised.
            wait_until(lambda: listed(broker)["copy"]["lag_records"] == 0, "the transform")
        if cycle == 1:
            broker.cli("topic", "alter", "merged", "--partitions", 2)
        broker.kill()
        broker.start()
    for partition, values in enumerate(sent):
        produce(broker, "in", [f"{partition} end"], partition)
        kept = [value + "!" for value in [*values, f"{partition} end"] if value[-1] not in "7."]
        assert read_until(broker, "split", kept[-1], partition) == kept
        merged = read_until(broker, "merged", kept[-1])
        assert [value for value in merged if value[0] == str(partition)] == kept
    poison = [value for values in sent for value in values if value.endswith(".")]
    assert sorted(texts(read(broker, "copy.dead-letter"))) == sorted(poison)


@pytest.mark.default
def test_a_hostile_module_is_stopped_counted_and_blocks_nothing(broker):
    deploy(broker, "probe", "probe", "-i raw -o out")
    produce(broker, "raw", ["first", *HOSTILE, "log \x1b[2J", "last"], key=b"k")
    assert read_until(broker, "out", "last") == ["first", "log \x1b[2J", "last"]
    letters = read(broker, "probe.dead-letter")
    assert [(letter.key, letter.value.decode()) for letter in letters] == [
        (b"k", value) for value in HOSTILE
    ]
    headers = dict(letters[0].headers)
    assert (headers["_transform"], headers["_source"]) == (b"probe", b"raw/0/1")
    assert b"cannot handle panic" in headers["_error"]
    metrics = broker.metrics()
    for cause in HOSTILE.values():
        assert metrics.total("sluice_transform_failures_total", cause=cause) > 0, cause
    assert metrics.total("sluice_transform_dead_letters_total") == len(HOSTILE)
    logs = broker.cli("transform", "logs", "probe").stdout
    assert "cannot handle panic" in logs and "exceeded its timeout" in logs
    assert logs.endswith(" info  log  [2J\n")


@pytest.mark.default
def test_deploy_pause_replace_and_delete_last_over_restarts(broker):
    assert listed(broker) == {}
    produce(broker, "raw", ["old"])
    assert "created topic out" in deploy(broker, "t", "probe", "-i raw -o out").stderr
    produce(broker, "raw", ["a"])
    assert read_until(broker, "out", "a") == ["a"]
    broker.cli("transform", "pause", "t")
    produce(broker, "raw", ["b"])
    broker.kill()
    broker.start()
    assert (listed(broker)["t"]["state"], texts(read(broker, "out"))) == ("paused", ["a"])
    assert "Replaced" in deploy(broker, "t", "probe", "-i raw -o out --var SUFFIX=2").stdout
    broker.cli("transform", "resume", "t")
    assert read_until(broker, "out", "b2") == ["a", "b2"]
    deploy(broker, "t", "probe", "-i raw -o out --var SUFFIX=3 --from-offset -2")
    assert read_until(broker, "out", "b3") == ["a", "b2", "a3", "b3"]
    broker.cli("transform", "delete", "t")
    used = "sluice_transform_memory_used_bytes"
    wait_until(lambda: broker.metrics().total(used) == 0, "the memory to be returned")
    broker.stop()
    broker.start()
    assert listed(broker) == {}
    assert "no transform named t" in broker.cli("transform", "logs", "t", check=False).stderr


def test_a_deployment_that_cannot_work_is_refused_with_its_cause(broker, tmp_path):
    text, renamed = tmp_path / "notes.wasm", tmp_path / "renamed.wasm"
    text.write_text("hello")
    renamed.write_bytes(module("probe").read_bytes().replace(b"environ_get", b"environ_set"))
    deploy(broker, "first", "identity", "-i raw -o out")
    for guest, flags, cause in [
        (text, "-i raw -o out", "not a WebAssembly module"),
        (renamed, "-i raw -o out", "`wasi_snapshot_preview1.environ_set`"),
        (tmp_path / "absent.wasm", "-i raw -o out", "No such file"),
        ("deadband", "-i raw -o out --var DEADBAND=wide", "invalid value `wide`"),
        ("identity", "-i raw -o out --memory 512Ki", "above its limit of 512 KiB"),
        ("identity", "-i raw -o out --memory 200Mi", "raise `memory`"),
        ("identity", "-i out -o raw", "would loop"),
        ("identity", "-i raw", "--output-topic"),
        ("identity", "-i raw --on mirror --mirror hq", "no mirror named `hq`"),
    ]:
        result = deploy(broker, "second", guest, flags, check=False)
        assert result.returncode != 0 and cause in result.stderr, result.stderr
        assert result.stderr.count("\n") == 1
    assert broker.admin("POST", "/transforms", b"{}")[0] == 400
    assert list(listed(broker)) == ["first"]


def test_an_output_that_its_topic_refuses_becomes_a_dead_letter(broker):
    broker.cli("topic", "create", "table", "-c", "cleanup.policy=compact")
    deploy(broker, "t", "probe", "-i raw -o table")
    produce(broker, "raw", ["a", "b", "bare", "c"], key=b"k")
    assert read_until(broker, "table", "c") == ["a", "b", "c"]
    (letter,) = read(broker, "t.dead-letter")
    assert letter.value == b"bare" and b"without key" in dict(letter.headers)["_error"]


def test_start_offsets_later_partitions_and_deleted_records(broker):
    old, new = records_of(["old", "new"])
    with Connection(broker.bootstrap) as connection:
        connection.produce("raw", 0, batch([old._replace(timestamp=new.timestamp - 9000), new]))
    for name, start, expected in [
        ("a", "+0", ["old", "new"]),
        ("b", "+1", ["new"]),
        ("c", f"@{new.timestamp - 1000}", ["new"]),
    ]:
        deploy(broker, name, "identity", f"-i raw -o {name} --from-offset {start}")
        assert read_until(broker, name, "new") == expected
    broker.cli("transform", "pause", "a")
    broker.cli("topic", "alter", "raw", "--partitions", 2)
    produce(broker, "raw", ["later"], partition=1)
    produce(broker, "raw", ["lost", "kept"])
    broker.cli("topic", "trim", "raw", "--partitions", 0, "--offset", 3)
    broker.cli("transform", "resume", "a")
    read_until(broker, "a", "later")
    assert sorted(read_until(broker, "a", "kept")) == ["kept", "later", "new", "old"]
    assert broker.metrics().total("sluice_transform_skipped_records_total", transform="a") == 1


def test_a_declared_transform_needs_no_command_and_keeps_its_position(tmp_path):
    table = (
        f'[[transform]]\nname = "t"\nfile = "{module("probe")}"\ninput.topic = "raw"\n'
        'output.topics = ["out"]\nvar.SUFFIX = "-s3cret"\n'
    )
    with Broker(tmp_path, tables=table) as broker:
        for value in "ab":
            broker.cli("produce", "raw", stdin=value + "\n")
            read_until(broker, "out", value + "-s3cret")
            broker.kill()
            broker.start()
        assert texts(read(broker, "out")) == ["a-s3cret", "b-s3cret"]
        for path in ("/config", "/transforms"):
            body = broker.admin("GET", path)[1]
            assert "SUFFIX" in body and "s3cret" not in body
        assert "configuration" in broker.cli("transform", "delete", "t", check=False).stderr
    for old, new, cause in [
        ("probe.wasm", "absent.wasm", "absent.wasm"),
        ("input.topic", "input-topic", "`transform.input.topic`"),
        ('"out"', '"raw"', "would loop"),
    ]:
        broker.tables = table.replace(old, new)
        result = run_sluice("config", "check", broker.write_config(), check=False)
        assert result.returncode == 2 and cause in result.stderr, result.stderr


@pytest.mark.parametrize("shards", [1, 4])
def test_ten_stock_modules_fit_into_130_megabytes(tmp_path, shards):
    with Broker(tmp_path, {"shards": shards}) as broker:
        broker.cli("topic", "create", "raw", "--partitions", 4)
        for number in range(10):
            # A custom section makes it a module of its own.
            file = tmp_path / f"{number}.wasm"
            file.write_bytes(module("convert").read_bytes() + b"\0\2\1" + str(number).encode())
            deploy(broker, f"t{number}", file, f"-i raw -o out{number}")
        values = [f'{{"n":"{number:0190}"}}' for number in range(200)]
        for partition in range(4):
            produce(broker, "raw", values, partition)
        for number, partition in itertools.product(range(10), range(4)):
            assert read_until(broker, f"out{number}", values[-1], partition) == values
        status = pathlib.Path(f"/proc/{broker.process.pid}/status").read_text()
        peak_bytes = int(status.partition("VmHWM:")[2].split()[0]) * 1024
        charged = broker.metrics().total("sluice_transform_memory_used_bytes")
        print(f"peak {peak_bytes} bytes, {charged:.0f} charged")
        assert peak_bytes < 130_000_000


def test_the_shard_serves_other_topics_while_a_module_loops(tmp_path):
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", "raw", "other")
        deploy(broker, "t", "probe", "-i raw -o out --timeout-ms 60s")
        produce(broker, "raw", ["loop"])
        busy = "sluice_transform_busy_microseconds_total"
        wait_until(lambda: broker.metrics().total(busy) > 100_000, "the loop")
        for number in range(50):
            assert produce(broker, "other", ["x"]) == number
        assert broker.metrics().total("sluice_transform_failures_total") == 0
        broker.cli("transform", "delete", "t")
        used = "sluice_transform_memory_used_bytes"
        wait_until(lambda: broker.metrics().total(used) == 0, "the loop to end", seconds=30)


def test_a_dead_letter_that_its_topic_refuses_is_replaced_by_a_small_one(broker):
    broker.cli("topic", "create", "t.dead-letter", "-c", "max.message.bytes=2000")
    deploy(broker, "t", "redact", "-i raw -o out")
    produce(broker, "raw", ["a", "x" * 5000, "b", "{}"])
    assert read_until(broker, "out", "{}") == ["{}"]
    letters = [(letter.key, letter.value) for letter in read(broker, "t.dead-letter")]
    assert letters == [(None, b"a"), (b"raw/0/1", b""), (None, b"b")]


def test_a_created_output_topic_takes_records_as_large_as_its_input(broker):
    broker.cli("topic", "create", "images", "-c", "max.message.bytes=2000000")
    deploy(broker, "t", "identity", "-i images -o out")
    values = ["x" * 1_500_000, "end"]
    produce(broker, "images", values)
    assert list(map(len, read_until(broker, "out", "end"))) == [1_500_000, 3]
