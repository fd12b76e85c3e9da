"""`storage.bytes.max = "auto"` on a small disk that other files share."""

import contextlib
import os
import shutil
import threading
import time

import pytest

from support import Broker, free_port, wait_until
from support.kafka import EARLIEST, LATEST, Connection, Record, batch
from support.losses import entries, mirror_table


@contextlib.contextmanager
def flood(path):
    """Another program takes all free space, and whatever becomes free later."""
    is_over, is_full = threading.Event(), threading.Event()

    def write():
        with path.open("ab", 0) as file:
            while not is_over.wait(0.2):
                for size in (1 << 20, 4096):
                    with contextlib.suppress(OSError):
                        while True:
                            file.write(bytes(size))
                is_full.set()

    thread = threading.Thread(target=write)
    thread.start()
    try:
        assert is_full.wait(120)
        yield
    finally:
        is_over.set()
        thread.join()


def send(broker, count, size):
    """Stores `count` records in the topic `t`."""
    with Connection(broker.bootstrap) as kafka:
        for _ in range(count):
            records = batch([Record(None, os.urandom(size), time.time_ns() // 10**6)])
            wait_until(lambda at=records: kafka.try_produce("t", 0, at).error_code == 0, "space")


def offset(broker, which):
    with Connection(broker.bootstrap) as kafka:
        return kafka.offset("t", 0, which)


@pytest.mark.parametrize(
    ("shards", "size"),
    [pytest.param(2, 100_000, marks=pytest.mark.default), (1, 100_000), (1, 5000), (2, 5000)],
)
def test_another_program_costs_only_the_space_of_new_records(tmp_path, loop_disk, shards, size):
    disk, per_megabyte = loop_disk(megabytes=200), 1_000_000 // size
    settings = {"data.dir": str(disk.mount / "data"), "storage.bytes.max": "auto", "shards": shards}
    with Broker(tmp_path, settings, mirror_table(f"127.0.0.1:{free_port()}")) as gateway:
        gateway.cli("topic", "create", "t")
        send(gateway, 40 * per_megabyte, size)
        with flood(disk.mount / "syslog"):
            # The start finds a limit that is far below the backlog.
            gateway.stop()
            gateway.start()
            time.sleep(11)  # The limit is checked every ten seconds.
            assert (offset(gateway, EARLIEST), entries(gateway)) == (0, set())
            send(gateway, 10 * per_megabyte, size)
            assert offset(gateway, LATEST) >= 50 * per_megabyte
            assert 5 * per_megabyte < offset(gateway, EARLIEST) < 20 * per_megabyte


def test_a_stop_gives_another_program_none_of_the_preallocated_space(tmp_path, loop_disk):
    disk, topics = loop_disk(megabytes=200), [f"s{number}" for number in range(16)]
    settings = {"data.dir": str(disk.mount / "data"), "storage.bytes.max": "auto"}
    with Broker(tmp_path, settings, mirror_table(f"127.0.0.1:{free_port()}")) as gateway:
        gateway.cli("topic", "create", "t", *topics)
        for topic in topics:
            gateway.cli("produce", topic, stdin="first\n")
        send(gateway, 400, 100_000)
        spare = disk.mount / "data" / "sluice.spare"
        with flood(disk.mount / "syslog"):
            send(gateway, 50, 100_000)
            wait_until(lambda: spare.exists() and spare.stat().st_size > 0, "the spare file")
            before = (disk.mount / "syslog").stat().st_size
            gateway.stop()
            time.sleep(1)  # The other program writes five times a second.
            assert (disk.mount / "syslog").stat().st_size - before < 1 << 20


def test_a_lower_limit_that_the_owner_sets_holds_without_new_records(tmp_path):
    table = mirror_table(f"127.0.0.1:{free_port()}")
    with Broker(tmp_path, {"storage.bytes.max": "auto"}, table) as gateway:
        gateway.cli("topic", "create", "t", "-c", "segment.bytes=1048576")
        send(gateway, 300, 100_000)
        gateway.stop()
        gateway.start("--storage-bytes-max=20M")
        wait_until(lambda: offset(gateway, EARLIEST) >= 90, "the limit")
        assert offset(gateway, EARLIEST) <= 120


def test_intake_goes_on_beyond_the_size_of_the_disk_and_after_a_restart(tmp_path, loop_disk):
    disk = loop_disk(megabytes=768)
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


def test_intake_goes_on_when_other_files_grow_after_the_start(tmp_path, loop_disk):
    disk = loop_disk(megabytes=400)
    settings = {"data.dir": str(disk.mount / "data"), "storage.bytes.max": "auto"}
    records = batch([Record(None, os.urandom(1_000_000), time.time_ns() // 10**6)])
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


def test_the_limit_rises_when_other_files_are_deleted_after_the_start(tmp_path, loop_disk):
    disk = loop_disk(megabytes=400)
    settings = {"data.dir": str(disk.mount / "data"), "storage.bytes.max": "auto"}
    records = batch([Record(None, os.urandom(1_000_000), time.time_ns() // 10**6)])
    with (disk.mount / "update").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk.mount).free - (110 << 20))
    with Broker(tmp_path, settings) as broker, Connection(broker.bootstrap) as kafka:
        (disk.mount / "update").unlink()
        broker.cli("topic", "create", "t")
        for _ in range(60):
            kafka.produce("t", 0, records)
        assert kafka.offset("t", 0, -2) == 0
