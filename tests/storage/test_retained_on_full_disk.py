"""What an MQTT 5 client hears of a retained message on a full disk is what became of it."""

import itertools
import select

import pytest

from support.full_disk import GATEWAY, fill
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK
from support.mqtt_publishers import values_by_topic

QUOTA_EXCEEDED = 0x97
# Longer than a message waits before it is refused.
PATIENCE_SECONDS = 7


@pytest.mark.parametrize("flash", ["on", "off"])
@pytest.mark.parametrize(("size", "window"), [(30_000, 40), (50_000, 60), (900_000, 1)])
def test_a_refused_message_is_neither_stored_nor_retained(
    start_broker, loop_disk, size, window, flash
):
    disk = loop_disk(megabytes=256)
    broker = start_broker(data=disk.mount / "data", flags=[*GATEWAY, "--storage-flash", flash])
    publisher, ballast = Client5(broker.mqtt_port, "publisher"), disk.mount / "ballast"
    reasons = {}
    for numbers in (range(first, first + window) for first in itertools.count(1, window)):
        for number in numbers:
            value = (b"%d" % number).ljust(size, b".")
            publisher.publish(f"plant/{number % window}", value, 1, number, retain=True)
        for number in numbers:
            sockets = [publisher.socket]
            if not publisher.buffer and not select.select(sockets, [], [], PATIENCE_SECONDS)[0]:
                ballast.unlink(missing_ok=True)
            reasons[number] = publisher.acknowledged(PUBACK, number)
        if numbers[0] == 1:
            fill(ballast, leave_bytes=0)
        elif any(reasons.values()) or not ballast.exists():
            break
    ballast.unlink(missing_ok=True)
    assert set(reasons.values()) <= {0, QUOTA_EXCEEDED}
    accepted = [number for number, reason in reasons.items() if reason == 0]
    broker.stop()
    broker.start()

    def number_of(value):
        return int(value.rstrip(b"."))

    stored = itertools.chain(*values_by_topic(broker.bootstrap).values())
    assert sorted(map(number_of, stored)) == accepted
    subscriber = Client5(broker.mqtt_port, "subscriber")
    subscriber.subscribe(1, ("plant/#", 0))
    newest = {number % window: number for number in accepted}.values()
    assert {number_of(subscriber.message()[1]) for _ in newest} == set(newest)
