"""Values and files as people type and save them, through the real binary."""

import json
import os
import socket
import subprocess

import pytest
from confluent_kafka import Producer

from support import binary

pytestmark = pytest.mark.default

NOON_SECONDS = 1_700_000_000


def sluice(*arguments, stdin=b"", code=0, **environment):
    done = subprocess.run(
        [binary(), *map(str, arguments)],
        input=stdin,
        capture_output=True,
        timeout=120,
        env=os.environ | environment,
        check=False,
    )
    assert done.returncode == code, done.stderr
    return done


def client_of(broker):
    """Runs client commands; the address has the form that Kafka's tools print."""
    address = f"PLAINTEXT://{broker.bootstrap}, {broker.bootstrap}"
    return lambda *arguments, **more: sluice(*arguments, "--bootstrap-server", address, **more)


def records(run, topic):
    return [json.loads(line) for line in run("consume", topic, "-e").stdout.splitlines()]


def send(broker, topic, rows):
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for row in rows:
        producer.produce(topic, **row)
    assert producer.flush(60) == 0


def test_a_time_means_the_same_in_every_unit(start_broker):
    broker = start_broker(flags=("--log-retention-ms", "-1"))
    run = client_of(broker)
    noon = NOON_SECONDS * 1000
    rows = [{"value": "old", "timestamp": noon - 1}, {"value": "new", "timestamp": noon}]
    send(broker, "t", rows)
    for time in [NOON_SECONDS * factor for factor in (1, 10**3, 10**6, 10**9)]:
        assert run("consume", "t", "-e", "-o", f"@{time}", "-f", "%v").stdout == b"new"
        run("topic", "trim", "t", "--before", f"@{time}", "-p", "0")
        assert [record["value"] for record in records(run, "t")] == ["new"]
    for time in ["20991231000000", "2099-12-31 10:00"]:
        run("topic", "trim", "t", "--before", time, code=2)


def test_produce_reads_what_consume_writes(start_broker):
    broker = start_broker(flags=("--num-partitions", "2", "--log-retention-ms", "forever"))
    run = client_of(broker)
    rows = [
        {"key": b"\xff\x00", "value": "two\r\nlines ö", "partition": 1, "timestamp": 5},
        {"key": "gone", "value": None, "partition": 1, "headers": [("a", None), ("a", b"\xfe")]},
        {"value": "", "partition": 1},
    ]
    send(broker, "t", rows)
    printed = run("consume", "t", "-e").stdout
    run("produce", "copy", "-f", "json", stdin=printed)
    assert len(records(run, "t")) == 3
    assert [record | {"topic": "t"} for record in records(run, "copy")] == records(run, "t")
    run("topic", "create", "narrow", "-p", "1")
    assert b"no partition 1" in run("produce", "narrow", "-f", "json", stdin=printed).stderr
    assert len(records(run, "narrow")) == 3


def test_lines_saved_on_windows_give_the_same_records(start_broker):
    run = client_of(start_broker())
    text = "Köln,21.5\r\nKöln,\r\n\r\n"
    for encoding in ["utf-8", "utf-8-sig", "utf-16"]:
        run("produce", encoding, "-Z", "-f", "%k,%v\\n", stdin=text.encode(encoding))
        found = [(record["key"], record["value"]) for record in records(run, encoding)]
        assert found == [("Köln", "21.5"), ("Köln", None)], encoding
    run("produce", "raw", "--raw", stdin="a\r\n".encode("utf-8-sig"))
    assert [record["value"] for record in records(run, "raw")] == ["\ufeffa\r"]


def test_a_windows_configuration_with_units_is_in_force_and_in_the_banner(start_broker, tmp_path):
    file = tmp_path / "typed.toml"
    lines = [
        'log.retention.ms = "30d"',
        'kafka.advertise = "PLAINTEXT://localhost"',
        'storage.discard = "Yes"',
    ]
    file.write_bytes("\r\n".join(lines).encode("utf-16"))
    broker = start_broker(flags=("-c", str(file)))
    run = client_of(broker)
    run("topic", "create", "t", "-c", "retention.bytes = 1.5G")
    (topic,) = json.loads(run("topic", "describe", "t", "--format", "JSON").stdout)
    configs = {row["name"]: row["value"] for row in topic["configs"]}
    assert (configs["retention.ms"], configs["retention.bytes"]) == ("2592000000", "1500000000")
    for line in [
        f"sent to localhost:{broker.kafka_port}",
        f"Config  {file}",
        "WARNING: storage.discard",
    ]:
        assert line in broker.log()
    assert broker.metrics().total("sluice_storage_discard") == 1


@pytest.mark.parametrize(
    ("encoding", "end"), [("utf-16-le", ""), ("utf-16-be", ""), ("utf-32", ""), ("utf-8", "\x1a")]
)
def test_unmarked_utf16_utf32_and_ctrl_z_are_refused_with_the_remedy(tmp_path, encoding, end):
    file = tmp_path / "sluice.toml"
    file.write_bytes(f'# Plant 7\r\nmemory = "130M"\r\n{end}'.encode(encoding))
    assert b"save the file as UTF-8" in sluice("config", "check", file, code=2).stderr
    password = f"secret{end}".encode(encoding)
    refused = sluice("mqtt", "password", tmp_path / "passwords", "a", stdin=password, code=1)
    assert b"save the file as UTF-8" in refused.stderr


def test_latin1_in_a_comment_and_cr_line_ends_are_accepted(tmp_path):
    file = tmp_path / "sluice.toml"
    file.write_bytes('# Köln\rmemory = "130M" # größer\rshards = 1\r'.encode("latin-1"))
    sluice("config", "check", file)


def test_a_password_file_saved_on_windows_is_found_at_home_and_edited(tmp_path):
    file, home = tmp_path / "passwords", {"HOME": str(tmp_path)}
    sluice("mqtt", "password", "~/passwords", "a", stdin="secret\r\n".encode("utf-16"), **home)
    line = file.read_text()
    file.write_bytes(f"  {line} \n".replace("\n", "\r\n").encode("utf-16"))
    config = tmp_path / "sluice.toml"
    config.write_text('mqtt.password.file = "$HOME/passwords"\n')
    sluice("config", "check", config, **home)
    sluice("mqtt", "password", file, "b", "--delete", code=1)
    sluice("mqtt", "password", file, "a", "--delete")
    assert file.read_text().strip() == ""


def test_a_port_in_use_names_the_flag_and_mosquitto(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        flags = ["--data-dir", tmp_path / "data", "--kafka-listen", "127.0.0.1:0"]
        refused = sluice("start", *flags, "--mqtt-listen", address, code=2).stderr
    assert b"--mqtt-listen" in refused and b"Mosquitto" in refused
