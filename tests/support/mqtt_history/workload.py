"""Runs all actors concurrently, and faults meanwhile."""

import asyncio
import collections
import contextlib
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from ..waiting import PATIENCE_SECONDS, POLL_SECONDS
from . import actors
from .clients import Interrupted, NoProgress, Round
from .history import History
from .targets import FLUSH_SECONDS, Target

FaultScript = Callable[["Workload"], Awaitable[None]]


class Workload:
    """One run. The seed decides what each round does, but not how the rounds interleave."""

    def __init__(self, target: Target, seed: int) -> None:
        self.target = target
        self.history = History()
        self._seed = seed
        self._actors = actors.MQTT_ACTORS + (actors.KAFKA_ACTORS if target.nodes else [])
        if target.has_desired_state():
            self._actors.append(actors.desired_state)
        self._started: collections.Counter[str] = collections.Counter()
        self._completed = dict.fromkeys(self._actors, 0)
        self._is_ending = False

    def run(self, rounds: int, faults: Sequence[FaultScript] = ()) -> History:
        """Each actor completes at least `rounds` rounds. Then the faults follow in turn."""
        try:
            asyncio.run(self._run(rounds, faults))
        except* NoProgress as group:
            self.history.timeouts += map(str, group.exceptions)
        return self.history

    def new_round(self, name: str) -> Round:
        self._started[name] += 1
        return Round(self.target, self.history, f"{name}-{self._started[name]}", self._seed)

    async def play(self, actor: Callable[..., Awaitable[None]], **options: Any) -> None:
        """Plays rounds of an actor until one is not interrupted."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            with contextlib.suppress(Interrupted), self.new_round(actor.__name__) as this:
                await this.pause(0.1)
                await actor(this, **options)
                return
        raise NoProgress(f"every round of {actor.__name__} was interrupted")

    async def wait_for_rounds(self, count: int) -> None:
        """Waits until each actor has completed further rounds. Their own waits have deadlines."""
        goals = {actor: completed + count for actor, completed in self._completed.items()}
        while any(self._completed[actor] < goal for actor, goal in goals.items()):
            await asyncio.sleep(POLL_SECONDS)

    async def _run(self, rounds: int, faults: Sequence[FaultScript]) -> None:
        flushes = self.target.flushes()
        async with asyncio.TaskGroup() as tasks:
            for actor in self._actors:
                tasks.create_task(self._repeat(actor))
            await self.wait_for_rounds(rounds)
            if self.target.disks:
                assert self.target.flushes() - flushes >= rounds, "the slow disk is not in use"
                await self._wait_for_overlaps(2 * rounds)
            for fault in faults:
                await fault(self)
            self._is_ending = True
        await self.play(actors.audit)

    async def _repeat(self, actor: actors.Actor) -> None:
        while not self._is_ending:
            await self.play(actor)
            self._completed[actor] += 1

    async def _wait_for_overlaps(self, count: int) -> None:
        """A run in which nothing is in flight at a SUBSCRIBE would prove little."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self.history.subscriptions_during_commits(FLUSH_SECONDS / 2) < count:
            assert time.monotonic() < deadline, "too few subscriptions overlap a flush"
            await self.wait_for_rounds(1)
