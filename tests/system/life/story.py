"""A site's life: episodes of events, and the three checks after each step."""

import collections
import contextlib
import json
import random
import re
import shlex
import time
from typing import NamedTuple

from life import destinations
from life.books import ALL, Books, Violation, describe, last_offset
from life.clients import RETRIABLE, Sensors, leader
from life.plant import COPIES, RETENTION_SECONDS, TOPICS, losses, places, warnings
from support import PATIENCE_SECONDS
from support.kafka import EARLIEST
from support.timeline import DAY, HOUR, MINUTE, WEEK

# For how long a loss is a warning.
LOSS_WARNING_SECONDS = WEEK
LOSS_WARNING = r"^(losses|damage):"
DEAD_NODE_WARNING = r"^(cluster|node \d+):"


def is_alarming(loss):
    """Not what the owner gave up, nor what a session may have missed."""
    is_doubtful = (loss["reader_kind"], loss["certainty"]) == ("mqtt_session", "possible")
    return loss["cause"] != "forgotten" and not is_doubtful


def by_offset(rows):
    """The rows of `sluice losses` by cause, reader kind, topic, partition and offset."""
    return {
        (row["cause"], row["reader_kind"], row["topic"], row["partition"], offset): row
        for row in rows
        if row["cause"] != "recovery"
        for offset in range(row["first_offset"], last_offset(row) + 1)
    }


class Obstacle(NamedTuple):
    """A reason for which a destination gets nothing of these topics."""

    destination: destinations.Destination
    topics: tuple[str, ...]
    # When it began, or None if the verdict need not report it.
    since: float | None


class Story:
    """What all kinds of life share: a log, and patience."""

    def __init__(self, plant, patience_seconds):
        self.plant = plant
        self.now = plant.timeline.now
        self._patience_seconds = patience_seconds

    def log(self, text):
        day = self.plant.timeline.skipped_seconds / DAY
        print(f"{time.strftime('%T')} day {day:.1f}: {text}", flush=True)

    def retry(self, attempt, what, promise="flow"):
        """The result of the first attempt that meets no error and fails no assertion."""
        deadline, pause = time.monotonic() + self._patience_seconds, 0.05
        while True:
            try:
                return attempt()
            except RETRIABLE as error:
                self.plant.check_running()
                if time.monotonic() > deadline:
                    verdict = warnings(self.plant.live()[0]) or "all is well"
                    raise Violation(f"{promise}: {what}: {error}\nverdict: {verdict}") from error
            time.sleep(pause)
            pause = min(1.5 * pause, 1)


class Life(Story):
    def __init__(self, plant, patience_seconds=PATIENCE_SECONDS):
        super().__init__(plant, patience_seconds)
        self.books = Books()
        self.consumer = destinations.Consumer(plant, self.books)
        self.centre = destinations.Centre(plant, self.books)
        self.cloud = destinations.Cloud(plant, self.books)
        self.session = destinations.Session(plant, self.books)
        self.objects = destinations.Objects(plant, self.books)
        self.outputs = [destinations.TransformOutput(plant, self.books, one) for one in COPIES]
        self.readers = [self.centre, self.cloud, self.session, self.objects, *self.outputs]
        self.destinations = [*self.readers, self.consumer]
        self.counts = collections.Counter()
        self.losses = []
        # The values that events have given the mirror's `target`.
        self.earlier_targets = set()
        # `tier restore` lists what the old disk may have had, in rows that cover no offsets.
        self.is_restored = False
        # Numbers of the readings of which only discarded disks had a record.
        self.discarded = set()
        self._obstacles = []
        self._sensors = Sensors(plant, self.books, self.retry)
        self._checked_at, self._lost = self.now(), set()
        # By partition: the offset below which every reader had everything an hour before.
        self.settled = dict.fromkeys(places(), 0)
        plant.stack.callback(self.session.disconnect)
        self.retry(self.session.subscribe, "the subscription")
        self.step()

    def run_episode(self, events, chance):
        """Begins the events in order, and ends them in reverse order."""
        if events:
            first, *others = events
            self.log(first.name)
            self.counts[first.name] += 1
            # What an event draws may depend on timing, and must not change the later ones.
            with first.happen(self, random.Random(chance.random())):
                self.step()
                self.run_episode(others, chance)
            if first.lasts:
                self.log(f"{first.name} ends")
                self.step()

    def recover(self):
        """Ends an episode: everything is read again, and the verdict must become well."""
        ends = self.ends()
        self.consumer.clear()
        self.check()
        is_warning = any(one["warning"] for one in self.losses)
        self.pass_time(LOSS_WARNING_SECONDS + DAY if is_warning else 2 * HOUR)
        self.step()
        self.settled = ends
        self._wait_until_well()
        if self.losses:
            self.retry(self._compare_command, "`sluice losses`", "unaccounted")

    def _compare_command(self):
        printed = json.loads(self.plant.cli("losses", "--output=json").stdout)["losses"]
        assert printed == losses(self.plant.live()[0]), printed

    def _wait_until_well(self):
        """A warning that stays would hide whether the next event causes one."""
        skipped_at = time.monotonic()

        def attempt():
            nonlocal skipped_at
            found = [one for node in self.plant.live() for one in warnings(node)]
            if self.plant.dead:
                found = [one for one in found if not re.search(DEAD_NODE_WARNING, one)]
            if found and time.monotonic() > skipped_at + 8:
                self.log(f"  waiting out {found}")
                self.pass_time(LOSS_WARNING_SECONDS + DAY)
                skipped_at = time.monotonic()
            assert not found, found

        self.retry(attempt, "a warning outlasts its cause", "verdict")

    # What events do.

    def write(self, batches=2, topics=TOPICS):
        for _ in range(batches):
            for place in places(topics):
                self._sensors.write(*place)

    def step(self, batches=2):
        self.write(batches)
        self.check()

    def start(self, topic, partition):
        def attempt():
            with leader(self.plant.live(), topic, partition) as (connection, _):
                return connection.offset(topic, partition, EARLIEST)

        return self.retry(attempt, "a start offset")

    def end(self, topic, partition):
        def attempt():
            with leader(self.plant.live(), topic, partition) as (_, end):
                return end

        return self.retry(attempt, "an end offset")

    def ends(self, topics=TOPICS):
        return {place: self.end(*place) for place in places(topics)}

    def pass_time(self, seconds):
        """Retention may then remove records. Of all readers, only a session does not hold it."""
        ends, then = self.ends(), self.now() + seconds
        for topic in TOPICS:
            limit = then - RETENTION_SECONDS[topic] + HOUR
            readings = self.books.select([topic])
            self.remove(one for one in readings if one.written_at < limit)
            for one in readings:
                if one.written_at >= limit:
                    ends[topic, one.partition] = min(ends[topic, one.partition], one.offset)
        self.permit("retention", [self.session], ends)
        self.plant.skip(seconds)

    def remove(self, readings):
        """A rule may delete these from both tiers. The other destinations are still owed them."""
        numbers = {one.number for one in readings}
        self.consumer.waived |= numbers
        self.objects.waived |= numbers

    def permit(self, cause, readers, ends):
        """These readers may lose what they had not been given long ago, below these offsets."""
        for place, end in ends.items():
            for reader in readers:
                if place[0] in reader.topics:
                    self.books.permit(cause, reader.kind, *place, range(self.settled[place], end))

    def write_off(self):
        """Before the owner discards a data directory, and with it the list of losses."""
        for destination in self.destinations:
            destination.waived |= {one.number for one in self.books.missing(destination)}
        # Only the index then knows what was never uploaded. If that is lost, so are these records.
        for one in self.losses:
            if one["reader_kind"] == "upload":
                offsets = range(one["first_offset"], last_offset(one) + 1)
                self.books.permit("object_lost", ALL, one["topic"], one["partition"], offsets)

    @contextlib.contextmanager
    def blocked(self, destination, topics=TOPICS, *, is_reported=True):
        """Inside, a destination's records may wait. After an hour the verdict must say so."""
        obstacle = Obstacle(destination, tuple(topics), self.now() if is_reported else None)
        self._obstacles.append(obstacle)
        yield
        self._obstacles.remove(obstacle)

    def advice(self, command):
        """The nodes and command lines with which verdicts advise `sluice COMMAND`."""
        return [
            (node, line)
            for node in self.plant.live()
            for warning in warnings(node)
            for line in re.findall(rf"(?:`|-> )(?:sudo )?sluice ({command}[^`]*)", warning)
        ]

    def follow_advice(self, command):
        """Waits for such advice, and runs it as it is printed."""

        def attempt():
            found = self.advice(command)
            assert found, "there is none"
            node, line = found[0]
            self.log(f"  sluice {line}")
            node.cli(*shlex.split(line))

        self.retry(attempt, f"the advice `sluice {command}`", "verdict")

    # The checks.

    def check(self):
        """Waits until each reading is delivered, blocked, removed or lost for a good cause.

        That includes the newest ones, which no permit covers, so it also shows that they flow.
        """
        self.retry(self._check_accounts, "neither delivered nor listed", "unaccounted")
        self._check_verdict()

    def open_topics(self, destination):
        obstacles = [one for one in self._obstacles if one.destination is destination]
        return [one for one in destination.topics if all(one not in it.topics for it in obstacles)]

    def _check_accounts(self):
        errors = {}
        for destination in self.destinations:
            for topic in self.open_topics(destination):
                try:
                    destination.poll(topic)
                except RETRIABLE as error:
                    errors[destination] = f" ({error})"
        for node in self.plant.live():
            rows = losses(node)
            self.losses = [
                row for row in rows if row["cause"] != "recovery" or not self.is_restored
            ]
            self.books.check_justified(self.losses)
            problems = [
                f"{one} lacks {describe(left)}{errors.get(one, '')}"
                for one in self.destinations
                if (left := self._unaccounted(one))
            ]
            assert not problems, f"{'; '.join(problems)}; {node} lists {self.losses}"

    def _unaccounted(self, destination):
        topics = self.open_topics(destination)
        left = self.books.unaccounted(destination, self.losses)
        return [one for one in left if one.topic in topics]

    def _check_verdict(self):
        for destination, topics, since in self._obstacles:
            left = self.books.unaccounted(destination, self.losses)
            oldest = min((one.written_at for one in left if one.topic in topics), default=None)
            if since and oldest and self.now() > max(since, oldest) + HOUR + 10 * MINUTE:
                self.expect_warning(destination.subject, f"records wait for {destination}")
        listed = by_offset(self.losses)
        if new := listed.keys() - self._lost:
            self.log(f"  listed: {dict(collections.Counter(' '.join(one[:2]) for one in new))}")
            self.counts.update(f"lost by {cause}" for cause, *_ in new)
            is_recent = self.now() < self._checked_at + LOSS_WARNING_SECONDS
            alarming = {key for key in new if is_recent and is_alarming(listed[key])}

            def is_withdrawn():
                """Records that were under way when they were deleted can still arrive."""
                return alarming.isdisjoint(by_offset(losses(self.plant.live()[0])))

            self.expect_warning(LOSS_WARNING, "records were lost", unless=is_withdrawn)
        self._checked_at, self._lost = self.now(), self._lost | new
        if self.plant.dead:
            self.expect_warning(DEAD_NODE_WARNING, f"{self.plant.dead} is dead")

    def expect_warning(self, pattern, why, unless=lambda: False):
        """On every gateway. A warning about something else does not count."""

        def attempt():
            for node in self.plant.live():
                is_shown = any(re.search(pattern, one) for one in warnings(node))
                assert is_shown or unless(), f"{node} has no warning that matches {pattern}"

        self.retry(attempt, why, "verdict")
