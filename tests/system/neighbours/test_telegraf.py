"""Telegraf with its default intervals, batch size and protocol versions."""

import contextlib
import json
import re

import pytest

from support import registry, wait_until
from support.guide import blocks
from support.machine import Machine
from support.neighbours import (
    PYTHON,
    SITE,
    SOURCES,
    TELEGRAF,
    mirror_table,
    values_at,
    wait_for_numbers,
)
from support.producers import publish

# A batch of 1,000 such metrics has 1.4 MB.
FIELDS = ",".join(f"phase_voltage_{index}=231.25" for index in range(60))
NUMBER = r'number"?[=:](\d+)'
URL = "http://127.0.0.1:8082"
SOURCE = '[[inputs.execd]]\ncommand = ["tail", "-n", "+1", "-f", "metrics"]'
# By the topic that each writes to.
OUTPUTS = {
    "v2": f'[[outputs.influxdb_v2]]\nurls = ["{URL}"]\nbucket = "v2"',
    "v1": f'[[outputs.influxdb]]\nurls = ["{URL}"]\ndatabase = "v1"',
    "lines": f'[[outputs.http]]\nurl = "{URL}/topics/lines"',
    "json": f'[[outputs.http]]\nurl = "{URL}/topics/json"\ndata_format = "json"',
    "kafka": '[[outputs.kafka]]\nbrokers = ["127.0.0.1:9092"]\ntopic = "kafka"',
}
CONSUMERS = {
    "kafka": '[[inputs.kafka_consumer]]\nbrokers = ["127.0.0.1:9092"]\ntopics = ["mqtt"]',
    "mqtt": """[[inputs.mqtt_consumer]]
        servers = ["tcp://127.0.0.1:1883"]
        topics = ["plant/#"]
        qos = 1
        persistent_session = true
        client_id = "telegraf"
    """,
}


@pytest.fixture
def telegraf(start, tmp_path):
    def start_telegraf(*tables):
        (tmp_path / "telegraf.conf").write_text("\n".join(tables))
        return start(TELEGRAF, "--config", "telegraf.conf")

    return start_telegraf


def test_every_output_delivers_its_backlog_after_a_kill(gateway, centre, telegraf, tmp_path):
    def collect(numbers):
        with (tmp_path / "metrics").open("a") as file:
            file.writelines(f"meter number={number}i,{FIELDS}\n" for number in numbers)

    collect(range(10))
    agent = telegraf(SOURCE, *OUTPUTS.values())
    for topic in OUTPUTS:
        wait_for_numbers(centre, topic, NUMBER, 10)
    gateway.kill()
    collect(range(10, 1500))
    for output in ("influxdb_v2", "influxdb", "http", "kafka"):
        agent.wait_for_log(rf"Error writing to outputs\.{output}:")
    gateway.start()
    for topic in OUTPUTS:
        wait_for_numbers(centre, topic, NUMBER, 1500)


def test_readings_arrive_after_a_batch_that_a_schema_refuses(gateway, centre, telegraf, tmp_path):
    schema = {"properties": {"metrics": {"items": {"properties": {"name": {"const": "meter"}}}}}}
    gateway.stop()
    schemas = registry.listen(gateway)
    gateway.start()
    schemas.register("meter", {"schemaType": "JSON", "schema": json.dumps(schema)})
    gateway.cli("topic", "create", "json", "-c", "sluice.value.schema.subject=meter")
    (tmp_path / "metrics").write_text("other number=7i\n")
    telegraf(SOURCE, OUTPUTS["json"])
    wait_until(lambda: "422" in gateway.status_text(), "the verdict")
    with (tmp_path / "metrics").open("a") as file:
        file.write("meter number=0i\n")
    wait_for_numbers(centre, "json", NUMBER, 1)


@pytest.mark.parametrize("protocol", CONSUMERS)
def test_a_consumer_reads_its_backlog_after_a_kill(gateway, centre, telegraf, protocol):
    def send(numbers):
        publish(1883, [("plant/meter", b"meter number=%di" % number) for number in numbers])

    gateway.cli("topic", "create", "mqtt")
    output = f'[[outputs.kafka]]\nbrokers = ["{centre.bootstrap}"]\ntopic = "{SITE}.read"'
    agent = telegraf(CONSUMERS[protocol], output)
    if protocol == "mqtt":
        agent.wait_for_log("Connected")
    wait_until(lambda: send([0]) or values_at(centre, "read"), "the first reading")
    send(range(1000))
    gateway.kill()
    gateway.start()
    send(range(1000, 5000))
    wait_for_numbers(centre, "read", NUMBER, 5000)


def test_the_modbus_and_opc_ua_guide(centre, start, tmp_path):
    def polled():
        """The lines that Telegraf has also written to a file."""
        return (gateway.home / "polled").read_text().splitlines()

    def has_all(expected):
        return set(expected) <= set(values_at(centre, "machines"))

    start(PYTHON, SOURCES / "devices.py")
    hosts = dict.fromkeys(["gw1", "press-1", "oven-1"], "127.0.0.1")
    with contextlib.closing(Machine(tmp_path / "gw1", "gw1", [], hosts)) as gateway:
        gateway.path("/etc/sluice/conf.d/mirror.toml").write_text(mirror_table(centre))
        gateway.run("systemctl start sluice")
        gateway.follow("modbus-and-opc-ua")
        tables = [
            block.text for block in blocks("docs/features/devices/modbus-and-opc-ua.md", "toml")
        ]
        tables.append('[[outputs.file]]\nfiles = ["polled"]')
        (gateway.home / "telegraf.conf").write_text("\n".join(tables))
        gateway.run(f"touch polled; {TELEGRAF} --config telegraf.conf > telegraf.log 2>&1 <&- &")
        for reading in (r"modbus,.*name=press-1.* bar=2\.4", r"opcua,.* .*celsius=180\.5"):
            gateway.wait_for("cat polled telegraf.log", reading)
        wait_until(lambda: has_all(polled()), "the first readings")
        gateway.run("kill -9 $(cat /run/sluice.pid); systemctl stop sluice")
        before = len(polled())
        wait_until(lambda: len(polled()) >= before + 4, "a backlog")
        gateway.run("systemctl start sluice")
        expected = polled()
        wait_until(lambda: has_all(expected), "the backlog")
        assert re.search("Error writing to outputs.influxdb_v2", gateway.run("cat telegraf.log"))
