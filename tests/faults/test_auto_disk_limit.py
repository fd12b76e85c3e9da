"""`storage.bytes.max = "auto"` on a small disk that other files share."""

import os
import time

import pytest

import loop_disk
from support import Broker
from support.kafka import Connection, Record, batch


def test_intake_goes_on_beyond_the_size_of_the_disk_and_after_a_restart(tmp_path):
    if reason := loop_disk.why_not():
        pytest.skip(reason)
    disk = loop_disk.LoopDisk(tmp_path, 768)
    try:
        with (disk.mount / "system").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, 300 << 20)
        settings = {"data.dir": str(disk.mount / "data"), "storage.bytes.max": "auto"}
        broker = Broker(tmp_path, settings | {"storage.pack": "off"})
        records = batch([Record(None, os.urandom(1_000_000), time.time_ns() // 10**6)])
        for count in (500, 100):
            with broker, Connection(broker.bootstrap) as kafka:
                broker.cli("produce", "t", stdin="first\n")
                for _ in range(count):
                    last = kafka.produce("t", 0, records)
                assert 150 < last - kafka.offset("t", 0, -2) < 350
    finally:
        disk.remove()
