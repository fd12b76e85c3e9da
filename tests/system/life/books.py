"""What was acknowledged, what arrived where, and which losses an event has justified. No I/O."""

import collections
from typing import NamedTuple

# The `reader_kind` of a loss that concerns every destination.
ALL = "all"
# A write is retried for minutes at most, and every wrong clock is wrong by an hour or more.
TIME_TOLERANCE_SECONDS = 900
EXPIRY_TOLERANCE_SECONDS = 2
# What a command may take once its way is open.
DELIVERY_SECONDS = 40


class Violation(Exception):
    """A broken promise. Not an AssertionError, which clients take for a lost connection."""


class Reading(NamedTuple):
    """An acknowledged record. Numbers are unique, and rise in the order of writing."""

    number: int
    topic: str
    partition: int
    offset: int
    written_at: float


class Command(NamedTuple):
    """A record that the centre has acknowledged. It shares its numbers with the readings."""

    number: int
    topic: str
    device: str
    expires_at: float


class Commands:
    """Each command arrives before its expiry, unless its device could not have had it in time."""

    def __init__(self):
        self.sent = {}
        self.delivered = set()
        self.expired = set()

    def acknowledge(self, command):
        self.sent[command.number] = command

    def receive(self, device, number, not_before):
        """QoS 1 may repeat a command, but not after its expiry."""
        command = self.sent.get(number)
        if not command or command.device != device:
            raise Violation(f"falsified: nobody sent number {number} to {device}")
        if not_before > command.expires_at + EXPIRY_TOLERANCE_SECONDS:
            raise Violation(f"late: {command} came {not_before - command.expires_at:.0f} s late")
        self.delivered.add(number)

    def missing(self, device):
        numbers = sorted(self.sent.keys() - self.delivered - self.expired)
        return [self.sent[number] for number in numbers if self.sent[number].device == device]

    def handle_reachable(self, device, now):
        """Writes off the commands that have too little time left, and returns them."""
        late = [it for it in self.missing(device) if it.expires_at < now + DELIVERY_SECONDS]
        self.expired |= {command.number for command in late}
        return late


class Account:
    """What one destination has. `kind` and `name` are its reader in `sluice losses`."""

    def __init__(self, kind, name, topics, *, is_exactly_once=True):
        self.kind, self.name, self.topics = kind, name, tuple(topics)
        self.present = set()
        # Numbers that a rule or the owner has removed, so that they are no longer owed.
        self.waived = set()
        self._is_exactly_once = is_exactly_once
        self._repeats = collections.Counter()
        self._previous = {}

    def __repr__(self):
        return f"{self.kind} {self.name}".strip()

    def allow_repeat(self, readings):
        """Each may arrive once more, after newer ones."""
        self._repeats.update(one.number for one in readings)

    def clear(self):
        """Before the destination is read again from its start."""
        self.present.clear()
        self._previous.clear()

    def receive(self, reading):
        number, place = reading.number, (reading.topic, reading.partition)
        previous, is_copy = self._previous.get(place, -1), number in self.present
        if is_copy and not self._is_exactly_once:
            return
        if is_copy or number < previous:
            if not self._repeats[number]:
                what = "twice" if is_copy else f"after number {previous}"
                raise Violation(f"order: {self} got {reading} {what}")
            self._repeats[number] -= 1
        self._previous[place] = number
        self.present.add(number)

    def is_concerned(self, loss):
        """Whether a row of `sluice losses` is about this destination."""
        reader = loss["reader_kind"], loss["reader"]
        return reader[0] == ALL or reader == (self.kind, self.name)


class Books:
    def __init__(self):
        self.readings = {}
        self.commands = Commands()
        self.next_number = 0
        self._by_topic = collections.defaultdict(set)
        # By cause, reader kind, topic and partition: offsets, each with `next_number` of that
        # moment. So no permit covers a later record that a restored site gives the same offset.
        self._permits = collections.defaultdict(dict)

    def take_numbers(self, count):
        """For one attempt to write. What is not acknowledged may arrive, but is not owed."""
        self.next_number += count
        return range(self.next_number - count, self.next_number)

    def acknowledge(self, reading):
        self.readings[reading.number] = reading
        self._by_topic[reading.topic].add(reading.number)

    def select(self, topics, first_number=0):
        numbers = sorted(one for topic in topics for one in self._by_topic[topic])
        return [self.readings[one] for one in numbers if one >= first_number]

    def permit(self, cause, kind, topic, partition, offsets):
        """An event has justified that readers of this kind, or ALL, lose these offsets."""
        self._permits[cause, kind, topic, partition] |= dict.fromkeys(offsets, self.next_number)

    def _permitted(self, loss):
        cause, place = loss["cause"], (loss["topic"], loss["partition"])
        first, last = loss["first_offset"], last_offset(loss)
        if first is None or last is None:
            return {}
        permits = (
            self._permits[cause, ALL, *place] | self._permits[cause, loss["reader_kind"], *place]
        )
        return {offset: bound for offset, bound in permits.items() if first <= offset <= last}

    def check_justified(self, losses):
        for loss in losses:
            if (count := len(self._permitted(loss))) < max(1, loss["records"]):
                raise Violation(f"unjustified: events explain only {count} records of {loss}")

    def missing(self, account):
        """The readings that are owed to a destination and are not there."""
        owed = set().union(*(self._by_topic[topic] for topic in account.topics))
        return [self.readings[one] for one in sorted(owed - account.present - account.waived)]

    def unaccounted(self, account, losses):
        """The missing readings that no justified loss covers."""
        left = self.missing(account)
        for loss in filter(account.is_concerned, losses):
            permitted, place = self._permitted(loss), (loss["topic"], loss["partition"])
            covered = [
                one
                for one in left
                if (one.topic, one.partition) == place and one.number < permitted.get(one.offset, 0)
            ]
            # A merged range spans more offsets than it counts. After a restore, one offset can
            # have had two readings.
            offsets = set(sorted({one.offset for one in covered})[: loss["records"]])
            counted = {one.number for one in covered if one.offset in offsets}
            left = [one for one in left if one.number not in counted]
        return left


def check_time(reading, timestamp_ms):
    """A reading must carry the true time at which it was written."""
    error = timestamp_ms / 1000 - reading.written_at
    if abs(error) > TIME_TOLERANCE_SECONDS:
        raise Violation(f"falsified: the time of {reading} is wrong by {error / 3600:.1f} hours")


def last_offset(loss):
    """The row of a lost schema has no end, and stands for its first offset."""
    return loss["first_offset" if loss["cause"] == "schema_lost" else "last_offset"]


def describe(readings):
    """Runs of offsets, as in `meters-0 5..9`."""
    runs = []
    for topic, partition, offset in sorted(one[1:4] for one in readings):
        if runs and runs[-1][:2] == [topic, partition] and runs[-1][3] == offset - 1:
            runs[-1][3] = offset
        else:
            runs.append([topic, partition, offset, offset])
    return ", ".join("{}-{} {}..{}".format(*run) for run in runs)
