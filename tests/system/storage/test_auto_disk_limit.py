"""`storage.bytes.max = "auto"` on a small disk that other files share."""

import os
import shutil
import time

import pytest

from support import Broker, loop_disk, wait_until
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


def test_intake_goes_on_when_other_files_grow_after_the_start(tmp_path):
    if reason := loop_disk.why_not():
        pytest.skip(reason)
    disk = loop_disk.LoopDisk(tmp_path, 400)
    settings = {"data.dir": str(disk.mount / "data"), "storage.bytes.max": "auto"}
    records = batch([Record(None, os.urandom(1_000_000), time.time_ns() // 10**6)])
    try:
        with Broker(tmp_path, settings) as broker, Connection(broker.bootstrap) as kafka:
            broker.cli("topic", "create", "t")
            for _ in range(60):
                kafka.produce("t", 0, records)
            with (disk.mount / "syslog").open("wb") as file:
                reserve_bytes = 64 << 20
                taken_bytes = shutil.disk_usage(disk.mount).free - reserve_bytes
                os.posix_fallocate(file.fileno(), 0, taken_bytes)
            wait_until(lambda: kafka.offset("t", 0, -2) > 0, "the oldest records to go", 40)
            for _ in range(30):
                wait_until(lambda: kafka.try_produce("t", 0, records).error_code == 0, "space")
            assert kafka.offset("t", 0, -1) - kafka.offset("t", 0, -2) > 30
    finally:
        disk.remove()


def test_the_limit_rises_when_other_files_are_deleted_after_the_start(tmp_path):
    if reason := loop_disk.why_not():
        pytest.skip(reason)
    disk = loop_disk.LoopDisk(tmp_path, 400)
    settings = {"data.dir": str(disk.mount / "data"), "storage.bytes.max": "auto"}
    records = batch([Record(None, os.urandom(1_000_000), time.time_ns() // 10**6)])
    try:
        with (disk.mount / "update").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk.mount).free - (110 << 20))
        with Broker(tmp_path, settings) as broker, Connection(broker.bootstrap) as kafka:
            (disk.mount / "update").unlink()
            broker.cli("topic", "create", "t")
            for _ in range(60):
                kafka.produce("t", 0, records)
            assert kafka.offset("t", 0, -2) == 0
    finally:
        disk.remove()
