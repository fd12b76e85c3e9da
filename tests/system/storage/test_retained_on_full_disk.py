"""A full disk loses no acknowledged retained message.

Without live delivery, it also retains no message that is not stored.
"""

import contextlib
import itertools
import select

import pytest

from support.full_disk import GATEWAY, fill
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, Closed
from support.mqtt_publishers import values_by_topic

# Longer than a message waits before it is refused.
PATIENCE_SECONDS = 7


@pytest.mark.parametrize("live", ["true", "false"])
@pytest.mark.parametrize("flash", ["on", "off"])
@pytest.mark.parametrize(("size", "window"), [(30_000, 40), (50_000, 60), (900_000, 1)])
def test_the_retained_messages_are_the_newest_stored_ones(
    start_broker, loop_disk, size, window, flash, live
):
    disk = loop_disk(megabytes=256)
    flags = [*GATEWAY, "--storage-flash", flash, f"--mqtt-live-delivery={live}"]
    broker = start_broker(data=disk.mount / "data", flags=flags)
    publisher, ballast = Client5(broker.mqtt_port, "publisher"), disk.mount / "ballast"
    accepted = []
    with contextlib.suppress(Closed, ConnectionError):
        for numbers in (range(first, first + window) for first in itertools.count(1, window)):
            for number in numbers:
                value = (b"%d" % number).ljust(size, b".")
                publisher.publish(f"plant/{number % window}", value, 1, number, retain=True)
            for number in numbers:
                sockets = [publisher.socket]
                if not publisher.buffer and not select.select(sockets, [], [], PATIENCE_SECONDS)[0]:
                    ballast.unlink(missing_ok=True)
                assert publisher.acknowledged(PUBACK, number) == 0
                accepted.append(number)
            if numbers[0] == 1:
                fill(ballast, leave_bytes=0)
            elif not ballast.exists():
                break
    assert len(accepted) >= window
    ballast.unlink(missing_ok=True)
    broker.stop()
    broker.start()

    def number_of(value):
        return int(value.rstrip(b"."))

    stored = sorted(map(number_of, itertools.chain(*values_by_topic(broker.bootstrap).values())))
    assert stored[: len(accepted)] == accepted and len(set(stored)) == len(stored)
    subscriber = Client5(broker.mqtt_port, "subscriber")
    subscriber.subscribe(1, ("plant/#", 0))
    newest = {number % window: number for number in stored}
    retained = [number_of(subscriber.message()[1]) for _ in newest]
    assert {number % window for number in retained} == set(newest)
    assert all(number >= newest[number % window] for number in retained)
    assert live == "true" or set(retained) == set(newest.values())
