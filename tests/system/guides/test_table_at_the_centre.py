"""The table of the guide to reading at the centre has each reading once."""

import re
import shutil
import sqlite3
import subprocess
import time

import pytest

from support import Broker, wait_until
from support.guide import blocks, guides
from support.installed import TESTS, require
from support.kafka import Connection, Record, batch
from support.secure import table

NOW_MS = time.time_ns() // 10**6


def write(gateway, values, time_ms=NOW_MS):
    records = [Record(b"boiler", value.encode(), time_ms) for value in values]
    with Connection(gateway.bootstrap) as kafka:
        kafka.produce("readings", 0, batch(records))


def wait_for_count(centre, count):
    def read():
        with Connection(centre.bootstrap) as kafka:
            return kafka.read("plant-7.readings")

    wait_until(lambda: len(read()) == count, f"{count} records")


def scripts(centre):
    """The guide's blocks for a centre without logins, and those of its alternative in SQL."""
    *_, create, program, _ = blocks(guides()["read-at-the-centre"], "sh")
    python = re.sub(r" +(security_protocol|sasl_).*\n", "", program.text)
    python = python.replace("kafka.example.com:9093", centre.bootstrap)
    python = python.replace("python3 readings", f"{TESTS}/.cache/venv-plain/bin/python readings")
    _, load = blocks("docs/features/readings/exports.md", "sh")
    return create.text.split("\n", 1)[1], {"python": python, "sql": load.text}


@pytest.mark.parametrize("way", [pytest.param("python", marks=pytest.mark.default), "sql"])
def test_a_replay_a_retry_and_a_restore_lose_and_double_nothing(tmp_path, way):
    require("python-plain", "sqlite3")
    large = "9" * 2000
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", "plant-7.readings", "-c", "max.message.bytes=1500")
        keys = {"name": "hq", "bootstrap": centre.bootstrap, "site": "plant-7", "linger.ms": 0}
        keys |= {"target": "{site}.{topic}", "headers": "text", "compression": "none"}
        with Broker(tmp_path / "gateway", tables=table("mirror", keys)) as gateway:
            gateway.cli("topic", "create", "readings", "--partitions=1")
            write(gateway, ["1", large, "1"])
            wait_for_count(centre, 2)
            centre.cli("topic", "alter", "plant-7.readings", "--set", "max.message.bytes=9000")
            gateway.cli("mirror", "retry", "hq")
            wait_for_count(centre, 3)
            gateway.cli("mirror", "replay", "hq", "--topic=readings", "--from=start", "--wait")
            gateway.stop()
            shutil.copytree(gateway.data_dir, tmp_path / "image")
            gateway.start()
            write(gateway, ["2", "3"])
            wait_for_count(centre, 8)
            gateway.stop()
            shutil.rmtree(gateway.data_dir)
            shutil.copytree(tmp_path / "image", gateway.data_dir)
            gateway.start()
            # Both have the `_o` of an earlier reading, and either its value or its time.
            write(gateway, ["2"], NOW_MS + 1)
            write(gateway, ["4"])
            wait_for_count(centre, 10)
        (tmp_path / "records.json").write_text(
            centre.cli("consume", "plant-7.readings", "-e").stdout
        )
        create, fill = scripts(centre)
        subprocess.run(["sh", "-ec", f"{create}\n{fill[way]}"], cwd=tmp_path, check=True)
    rows = sqlite3.connect(tmp_path / "readings.db").execute("SELECT site, value FROM readings")
    assert sorted(rows) == [("plant-7", value) for value in ["1", "1", "2", "2", "3", "4", large]]
