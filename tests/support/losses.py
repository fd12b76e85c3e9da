"""The loss list of a broker, in a form that is short to compare."""

from typing import Any

from support.mirror_tables import completed

from .broker import Broker
from .waiting import wait_until

FIELDS = ("topic", "first_offset", "last_offset", "reader_kind", "reader", "cause", "certainty")


def entries(broker: Broker) -> set[tuple[Any, ...]]:
    """The `FIELDS` of each entry."""
    return {tuple(row[name] for name in FIELDS) for row in broker.admin_json("/losses")["losses"]}


def wait_for_entries(broker: Broker, *expected: tuple[Any, ...]) -> None:
    """Waits until the list has exactly these entries."""
    try:
        wait_until(lambda: entries(broker) == set(expected), f"the losses {expected}")
    except AssertionError as error:
        raise AssertionError(f"the list has {entries(broker)}") from error


def mirror_table(bootstrap: str) -> str:
    """A mirror `hq` of the topic `t`."""
    return completed(
        f'[[mirror]]\nname = "hq"\nsite = "plant"\ntopics = ["t"]\nbootstrap = ["{bootstrap}"]\n'
    )
