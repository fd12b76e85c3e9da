"""A directory of format 1.19 under release 0.2.0, and under this one again."""

from support.old_releases import old_binary
from support.stored_receipts import (
    central,
    gateway_of,
    shifts_in_days,
    wait_for_cursors,
)
from support.verification import follow_advice, verify

__all__ = ["central"]


def test_a_rollback_sends_the_intents_once_and_a_second_upgrade_knows_the_loss(tmp_path, central):
    gateway = gateway_of(tmp_path, central)
    gateway.program = old_binary("42fb9c4d")
    with gateway:
        wait_for_cursors(gateway, 1, 2, 2)
        assert shifts_in_days(gateway, central) == [0, 0]
        gateway.cli("produce", "slow", stdin="later\n")
        wait_for_cursors(gateway, 1, 2, 3)
        assert "failed to decode" not in gateway.log()
        gateway.stop()
        gateway.program = None
        gateway.start()
        follow_advice(gateway)
        wait_for_cursors(gateway, 1, 2, 3)
        assert verify(gateway) == {"present": 6}
