"""Waiting readings keep their true time through an upgrade from the last release."""

import contextlib

import pytest

from support.old_releases import old_binary
from support.true_time import HOUR, Uplink, clocked_gateway, is_marked


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


def test_a_gateway_is_upgraded_with_a_backlog(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, -3 * HOUR)
    gateway.program, next_program = old_binary(), gateway.program
    stack.enter_context(gateway)
    uplink.publish(gateway, b"slow")
    clock.synchronize()
    uplink.publish(gateway, b"right")
    gateway.stop()
    clock.boot(0)
    gateway.program = next_program
    gateway.start()
    uplink.mend(gateway)
    records = uplink.received(2)
    assert uplink.errors(records) == [(b"slow", 0, -3), (b"right", 0, None)]
    assert not any(is_marked(record) for record in records)
