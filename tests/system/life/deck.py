"""The list of events, and how a seed draws episodes from it."""

import contextlib
import inspect
from collections.abc import Callable
from typing import NamedTuple

EVENTS = {}


class Event(NamedTuple):
    name: str
    function: Callable
    is_possible: Callable
    uses: frozenset[str]
    is_alone: bool

    @property
    def lasts(self):
        return inspect.isgeneratorfunction(self.function)

    def happen(self, life, chance):
        if self.lasts:
            return contextlib.contextmanager(self.function)(life, chance)
        return contextlib.nullcontext(self.function(life, chance))


def event(*uses, when=lambda _plant: True, alone=False):
    """Registers a function of a `Life` and a `Random`.

    One that yields lasts, and later events of its episode happen at the `yield`. No two events of
    an episode share a word of `uses`. `when` takes the `Plant` before the episode.
    """

    def register(function):
        name = function.__name__.replace("_", "-")
        EVENTS[name] = Event(name, function, when, frozenset(uses), alone)
        return function

    return register


def episodes(plant, chance, names=()):
    """Yields lists of events. Each possible event has its turn before any has a second one."""
    events, pending = [EVENTS[name] for name in names or sorted(EVENTS)], []
    while possible := [one for one in events if one.is_possible(plant)]:
        if not set(pending) & set(possible):
            pending = chance.sample(events, len(events))
        episode = [next(one for one in pending if one in possible)]
        pending.remove(episode[0])
        if not episode[0].is_alone:
            for other in chance.choices([one for one in possible if not one.is_alone], k=3):
                if all(other != one and not other.uses & one.uses for one in episode):
                    episode.append(other)
        yield sorted(episode, key=lambda one: not one.lasts)
