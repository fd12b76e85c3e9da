"""A directory with earlier destinations under release 0.2.0, and under this one again."""

from support.old_releases import old_binary
from support.stored_destinations import central, exchange

__all__ = ["central"]


def test_a_rollback_continues_and_keeps_the_earlier_targets(tmp_path, central):
    exchange(tmp_path, central, "new", 2, old_binary("42fb9c4d"))
    exchange(tmp_path, central, "old", 3)
