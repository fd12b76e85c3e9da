"""A journal that was written in blocks of 512 bytes is recovered with blocks of 4 KiB."""

import random
import struct
import time

from support import Broker
from support.kafka import Connection, Record, batch

SECTOR_BYTES = 512


def end_of_commits(ring, position):
    """Follows the commits of a journal file's first lap from `position`."""
    with ring.open("rb") as file:
        while True:
            file.seek(position)
            magic, length = struct.unpack("<4s4xI", file.read(12).ljust(12))
            if magic != b"SLJ1":
                return position
            position += length + -length % SECTOR_BYTES


def test_commits_in_the_last_block_of_a_journal_file_are_recovered(tmp_path, loop_disk):
    directory = loop_disk(256).mount / "data"
    ring = directory / "journal/shard-000/ring-0000.journal"
    generator = random.Random(1)
    now_ms = int(time.time() * 1000)
    with Broker(tmp_path / "broker", {"data.dir": str(directory), "shards": 1}) as broker:
        broker.cli("topic", "create", "readings")
        position = 0
        stored_count = 0
        with Connection(broker.bootstrap) as connection:
            while (free_bytes := ring.stat().st_size - position) > 2 * SECTOR_BYTES:
                value = generator.randbytes(30_000 if free_bytes > 60_000 else 10)
                connection.produce("readings", 0, batch([Record(None, value, now_ms)]))
                stored_count += 1
                end = end_of_commits(ring, position)
                assert end > position, "the journal left its first file early"
                position = end
        broker.kill()

        broker.settings["storage.direct.io"] = False
        broker.start()
        with Connection(broker.bootstrap) as connection:
            assert len(connection.read("readings", 0)) == stored_count
        assert "corrupt" not in broker.log()
