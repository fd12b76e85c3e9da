"""A start leaves unused files of the journal alone, and the last release may write into them."""

import random
import time

import pytest

from support import Broker
from support.damage import damage
from support.kafka import Connection, Record, batch
from support.old_releases import old_binary
from support.waiting import wait_until

SECOND = "journal/shard-000/ring-0001.journal"
UNUSED, COMMIT = b"SLUNUSED", b"SLJ1"


def begins_with(broker, magic):
    path = broker.data_dir / SECOND
    if not path.exists():
        return False
    with path.open("rb") as file:
        return file.read(len(magic)) == magic


def stop_with_unused_file(broker):
    broker.cli("topic", "create", "t")
    wait_until(lambda: begins_with(broker, UNUSED), "the header of the unused file")
    broker.stop()


def produce(broker, count, values):
    """Appends the acknowledged values to `values`. Each is small enough for the journal."""
    with Connection(broker.bootstrap) as connection:
        for _ in range(count):
            value = random.Random(len(values)).randbytes(50_000)
            connection.produce("t", 0, batch([Record(None, value, int(time.time() * 1000))]))
            values.append(value)


def produce_into_second_file(broker, values):
    while not begins_with(broker, COMMIT):
        produce(broker, 1, values)
    produce(broker, 5, values)


def read(broker):
    with Connection(broker.bootstrap) as connection:
        return [record.value for record in connection.read("t")]


@pytest.mark.default
def test_a_start_does_not_search_an_unused_file(tmp_path):
    with Broker(tmp_path) as broker:
        stop_with_unused_file(broker)
        file_bytes = (broker.data_dir / SECOND).stat().st_size
        for end in (broker.kill, broker.stop):
            broker.start()
            assert broker.metrics().total("sluice_disk_read_bytes_total") < 1.5 * file_bytes
            assert begins_with(broker, UNUSED)
            end()


@pytest.mark.parametrize("fault", [None, "zeroed", "lost write"])
def test_the_last_release_writes_into_an_unused_file_and_is_killed(tmp_path, fault):
    values = []
    with Broker(tmp_path, {"storage.on.corruption": "halt"}) as broker:
        stop_with_unused_file(broker)
        second = broker.data_dir / SECOND
        header = second.read_bytes()[:512]
        broker.program = old_binary()
        broker.start()
        produce_into_second_file(broker, values)
        broker.kill()
        broker.program = None
        if fault:
            # Only the search of the file can then show that commits are missing.
            damage(broker.data_dir / "heads/shard-000", "missing")
            with second.open("r+b") as file:
                file.write(header if fault == "lost write" else bytes(512))
            assert broker.try_start() is not None
            assert "acknowledged commit" in broker.log()
            return
        for end in (broker.kill, broker.stop):
            broker.start()
            assert read(broker) == values
            produce(broker, 5, values)
            end()


def test_the_last_release_reads_commits_that_have_replaced_the_header(tmp_path):
    values = []
    with Broker(tmp_path) as broker:
        stop_with_unused_file(broker)
        broker.start()
        produce_into_second_file(broker, values)
        broker.kill()
        broker.program = old_binary()
        broker.start()
        assert read(broker) == values
        assert broker.metrics().total("sluice_journal_incomplete") == 0


def test_a_file_that_the_last_release_has_zeroed_gets_its_header_again(tmp_path):
    values = []
    with Broker(tmp_path) as broker:
        stop_with_unused_file(broker)
        broker.program = old_binary()
        broker.start()
        produce(broker, 5, values)
        wait_until(lambda: begins_with(broker, bytes(512)), "zeros in place of the header")
        broker.kill()
        broker.program = None
        broker.start()
        assert read(broker) == values
        wait_until(lambda: begins_with(broker, UNUSED), "the header of the unused file")
