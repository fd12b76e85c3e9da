"""A single node whose journal or last segment has lost its end starts, and says so."""

import time

import pytest

from support import Broker, wait_until
from support.damage import damage
from support.kafka import Connection, Record, batch

RING = "journal/shard-000/ring-0000.journal"
HEAD = "heads/shard-000"
HALT = {"storage.on.corruption": "halt"}


def write(broker, value):
    """Returns once the journal head has changed."""
    head = (broker.data_dir / HEAD).read_bytes()
    with Connection(broker.bootstrap) as connection:
        connection.produce("t", 0, batch([Record(None, value, int(time.time() * 1000))]))
    wait_until(lambda: (broker.data_dir / HEAD).read_bytes() != head, "the head to follow")


@pytest.mark.parametrize("kind", ["cut", pytest.param("zeroed", marks=pytest.mark.default)])
@pytest.mark.parametrize("mode", ["continue", "halt"])
def test_lost_commits_are_reported(tmp_path, kind, mode):
    with Broker(tmp_path, {"storage.on.corruption": mode}) as broker:
        broker.cli("topic", "create", "t")
        for value in (b"early", b"late", b"later", b"last"):
            write(broker, value)
        broker.kill()
        ring = broker.data_dir / RING
        damage(ring, kind, ring.read_bytes().index(b"late") // 512 * 512)
        broker.start()
        assert "the journal has lost its end" in broker.log()
        assert "the newest records are gone" in broker.status_text()
        with Connection(broker.bootstrap) as connection:
            assert [record.value for record in connection.read("t")] == [b"early"]
        write(broker, b"again")
        with Connection(broker.bootstrap) as connection:
            offset = connection.read("t")[-1].offset
        assert offset == 1 if mode == "halt" else offset >= 4
        broker.stop()
        broker.start()
        assert broker.metrics().total("sluice_journal_incomplete") == 0


def test_a_log_that_has_lost_large_batches_halts_and_names_their_offsets(tmp_path):
    with Broker(tmp_path, HALT) as broker:
        broker.cli("topic", "create", "t")
        for value in (b"early", b"late", b"later", b"last"):
            write(broker, value + b"x" * 70_000)
        broker.kill()
        (segment,) = broker.data_dir.glob("logs/t-0~*/*.log")
        damage(segment, "zeroed", segment.read_bytes().index(b"late"))
        broker.start()
        assert "got log end offset 1" in broker.log()
        assert "1 partition halted" in broker.status_text()
