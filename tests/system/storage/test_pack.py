"""Packed segments in a real broker: more history in the same space, and the same bytes."""

import os
import subprocess
import time

import pytest

from support import Broker, run_sluice, wait_until
from support.full_disk import fill
from support.kafka import EARLIEST, Connection, Record, batch
from support.readings import readings, send

START_MS = 1_790_000_000_000
FOREVER = ("-c", "retention.ms=-1")


def store(broker, count, partitions=1):
    """Sends `count` batches of about 33 kB, a second apart, and returns their values."""
    values = list(readings(count * 300))
    chunks = [b"".join(values[first : first + 300]) for first in range(0, len(values), 300)]
    with Connection(broker.bootstrap) as connection:
        for number, value in enumerate(chunks):
            record = Record(None, value, START_MS + number * 1000)
            connection.produce("t", number % partitions, batch([record]))
    return chunks


def values_of(broker, partition=0):
    with Connection(broker.bootstrap) as connection:
        return [record.value for record in connection.read("t", partition)]


def files(broker, extension):
    return sorted(broker.data_dir.glob(f"logs/t-*/*.{extension}"))


@pytest.mark.parametrize(
    ("shards", "partitions"), [pytest.param(1, 1, marks=pytest.mark.default), (2, 8)]
)
def test_three_times_the_limit_is_kept_and_read_by_offset_and_time(tmp_path, shards, partitions):
    limit = 4 << 20 if partitions > 1 else 3 << 19
    with Broker(tmp_path, {"storage.bytes.max": limit, "shards": shards}) as broker:
        broker.cli("topic", "create", "t", "-p", partitions, *FOREVER)
        values = store(broker, 3 * limit // 33_000, partitions)
        broker.kill()
        broker.start()
        for partition in range(partitions):
            assert values_of(broker, partition) == values[partition::partitions]
        with Connection(broker.bootstrap) as connection:
            assert connection.offset("t", 0, START_MS + 39_500) == 40 // partitions
        packed = broker.metrics().total("sluice_storage_packed_bytes")
        assert 0 < packed <= sum(path.stat().st_size for path in files(broker, "pack")) < limit
        assert "deleting the oldest" not in broker.log()


def test_with_enough_space_or_random_records_the_directory_stays_as_it_was(tmp_path):
    with Broker(tmp_path, {"storage.bytes.max": "4M"}) as broker:
        broker.cli("topic", "create", "t", *FOREVER)
        store(broker, 30)
        broker.cli("topic", "delete", "t")
        broker.cli("topic", "create", "t", *FOREVER)
        send(broker.bootstrap, "t", (os.urandom(100_000) for _ in range(100)))
        with Connection(broker.bootstrap) as connection:
            assert connection.offset("t", 0, EARLIEST) > 0
        assert broker.metrics().total("sluice_storage_pack_attempts_total", result="skipped") > 0
        assert files(broker, "pack") == []


def test_retention_counts_the_bytes_that_consumers_read(tmp_path):
    settings = {"storage.pack": "always", "log.retention.check.interval.ms": 200}
    with Broker(tmp_path, settings) as broker:
        broker.cli("topic", "create", "t", "-c", "segment.bytes=300000", *FOREVER)
        values = store(broker, 100)
        wait_until(lambda: len(files(broker, "pack")) >= 8, "packing")
        broker.cli("topic", "alter", "t", "-c", "retention.bytes=1000000")
        wait_until(lambda: len(files(broker, "pack")) < 5, "retention")
        kept = values_of(broker)
        assert 30 <= len(kept) <= 50
        assert kept == values[-len(kept) :]


@pytest.mark.default
def test_unpack_returns_the_file_that_was_packed_and_names_what_is_wrong(tmp_path):
    with Broker(tmp_path, {"storage.pack": "off"}) as broker:
        broker.cli("topic", "create", "t", "-c", "segment.bytes=700000", *FOREVER)
        values = store(broker, 30)
        broker.stop()
        log = files(broker, "log")[0]
        original, packed = log.read_bytes(), log.with_suffix(".pack")
        broker.settings["storage.pack"] = "always"
        broker.start()
        wait_until(lambda: not log.exists(), "packing")
        broker.stop()
        run_sluice("segment", "unpack", packed)
        assert log.read_bytes() == original
        sound, bad = packed.read_bytes(), tmp_path / "bad.pack"
        flipped = sound[:100] + bytes([sound[100] ^ 1]) + sound[101:]
        cases = {flipped: "corrupt at byte 32", sound[:-1]: "truncated", original: "expected a"}
        for content, reason in cases.items():
            bad.write_bytes(content)
            result = run_sluice("segment", "unpack", bad, check=False)
            assert (result.returncode, reason in result.stderr) == (1, True), result.stderr
            assert list(tmp_path.glob("bad.*")) == [bad]
        assert "exists" in run_sluice("segment", "unpack", packed, check=False).stderr
        broker.settings["storage.pack"] = "off"
        broker.start()
        assert values_of(broker) == values
        assert not packed.exists()


def test_a_full_disk_is_freed_by_packing_and_a_power_cut_loses_nothing(tmp_path, loop_disk):
    disk = loop_disk(megabytes=256)
    settings = {"data.dir": str(disk.mount / "data"), "storage.reserve.bytes": "32M"}
    with Broker(tmp_path, settings) as broker:
        broker.data_dir = disk.mount / "data"
        broker.cli("topic", "create", "t", "-c", "segment.bytes=1000000", *FOREVER)
        values = store(broker, 300)
        broker.stop()
        # Less than the reserve: without packing no record would be accepted.
        fill(disk.mount / "ballast", leave_bytes=30 << 20)
        broker.start()
        wait_until(lambda: len(files(broker, "pack")) > 4, "packing")
        values += store(broker, 100)
        disk.cut_power()
        broker.kill()
        disk.detach()
        disk.attach()
        broker.start()
        assert values_of(broker) == values


def test_the_format_is_raised_without_a_free_block(tmp_path):
    small = tmp_path / "small"
    small.mkdir()
    if subprocess.call(["mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", small]) != 0:
        pytest.skip("mounting needs root")
    try:
        with Broker(
            tmp_path, {"data.dir": str(small / "data"), "storage.pack": "always"}
        ) as broker:
            broker.data_dir = small / "data"
            broker.cli("topic", "create", "t", "-c", "cleanup.policy=compact", *FOREVER)
            broker.cli("topic", "alter", "t", "-c", "segment.bytes=300000")
            with Connection(broker.bootstrap) as connection:
                for key in range(20):
                    record = Record(b"%d" % key, b"x" * 70_000, int(time.time() * 1000))
                    connection.produce("t", 0, batch([record]))
            fill(small / "ballast", leave_bytes=0)
            broker.cli("topic", "alter", "t", "-c", "cleanup.policy=delete")
            wait_until(lambda: "failed to pack a segment" in broker.log(), "an attempt to pack")
            assert "failed to pack a segment" in broker.status_text()
            (small / "ballast").unlink()
            wait_until(lambda: files(broker, "pack"), "packing")
            broker.kill()
            broker.start()
            assert len(values_of(broker)) == 20
    finally:
        subprocess.run(["umount", "--lazy", small], check=True)
