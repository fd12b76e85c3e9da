"""Format 1.19: receipts (mirror state kind 13), and intents with the newer rules for timestamps.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import contextlib
import struct
import tarfile

import pytest

from support import stored, wait_until
from support.producers import produce_at
from support.relay import Relay
from support.stored_receipts import (
    ARCHIVE,
    DAY_MS,
    TOPICS,
    central,
    gateway_of,
    read,
    shifts_in_days,
    wait_for_cursors,
)
from support.verification import follow_advice, verify
from support.wall_clock import WallClock

__all__ = ["central"]


def newer_intents(gateway):
    """The values of `built at` below -2 in the last intents of all lanes."""
    values = {one.key: one.value for one in read(gateway, "__sluice_mirror") if one.key[1] == 0}
    times = [struct.unpack(">q", value[-33:-25])[0] for value in values.values()]
    return [time for time in times if time < -2]


def record(directory):
    """The centre has lost the record of `lost`. Two batches are built and have not arrived: one of
    `ahead` that is a day in the future, and one of `slow` from a clock that was 30 days behind."""
    clock, central = WallClock(directory), stored.central_broker(directory)
    with contextlib.closing(Relay(central.bootstrap)) as link:
        central.settings["kafka.advertise"] = link.bootstrap
        with central, gateway_of(directory, link) as gateway:
            for topic in TOPICS:
                gateway.cli("topic", "create", topic, "--partitions=1")
            gateway.stop()
            clock.set(-30 * DAY_MS / 1000)
            gateway.start(variables=clock.environment)
            slow = clock.now_ms()
            for topic in TOPICS:
                produce_at(gateway, topic, b"reading", slow)
            wait_for_cursors(gateway, 1, 1, 1)
            central.cli("topic", "delete", "lost")
            central.cli("topic", "create", "lost", "--partitions=1")
            assert verify(gateway) == {"present": 2, "missing": 1}
            clock.set(0)
            link.stall(True)
            produce_at(gateway, "ahead", b"reading", clock.now_ms() + DAY_MS)
            produce_at(gateway, "slow", b"reading", slow)
            wait_until(lambda: len(newer_intents(gateway)) == 2, "the intents")
            gateway.stop()
            central.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "gateway/data")
        archive.add(central.data_dir, "central/data")


@pytest.mark.default
def test_the_stored_loss_is_reported_and_the_intents_keep_their_rules(tmp_path, central):
    with gateway_of(tmp_path, central) as gateway:
        wait_for_cursors(gateway, 1, 2, 2)
        assert shifts_in_days(gateway, central) == [0, 30]
        follow_advice(gateway)
        assert verify(gateway) == {"present": 5}
