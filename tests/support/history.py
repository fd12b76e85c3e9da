"""What clients saw of one topic, and the check that a single correct log explains all of it.

The rules use nothing but the Kafka protocol, so they judge any broker. They assume that nothing is
deleted from the topic. Times are those of one monotonic clock; an operation took effect between
its `started` and its `ended`, or at any time after `started` if its outcome is unknown.

In a history with transactions, all consumers read with `read_committed`. Atomicity is judged on the
final read only, because a poll may return a part of a transaction. Transactions may interleave in a
partition, as they do in Apache Kafka.
"""

import bisect
import itertools
import json
import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

ACKNOWLEDGED, REFUSED, UNKNOWN = "acknowledged", "refused", "unknown"
COMMITTED, ABORTED = "committed", "aborted"
NO_TRANSACTION = -1


class Send(NamedTuple):
    """One record. Values are unique, and rise in the order in which a producer sent them."""

    producer: str
    partition: int
    value: int
    checksum: int
    started: float
    ended: float
    outcome: str
    offset: int = -1
    transaction: int = NO_TRANSACTION


class Read(NamedTuple):
    """One record as a consumer got it. A consumer starts at offset 0 and never seeks."""

    consumer: str
    partition: int
    offset: int
    value: int
    checksum: int
    epoch: int
    received: float = math.inf


class EndOffset(NamedTuple):
    """The high watermark, from a leader that confirmed this leader epoch."""

    partition: int
    epoch: int
    offset: int
    started: float
    ended: float


class Commit(NamedTuple):
    """An offset commit. There is one at a time, and each has a higher offset than the last."""

    offset: int
    started: float
    ended: float
    outcome: str


class CommittedOffset(NamedTuple):
    """An OffsetFetch between two commits, from a coordinator that proved to be the current one."""

    offset: int
    started: float


class Transaction(NamedTuple):
    """A transaction with at least one record: COMMITTED, ABORTED or UNKNOWN to its producer.

    It is one step of a consume-transform-produce loop: it found `first_input` as the offset of its
    group and commits `next_input`. Numbers rise in the order in which a group's transactions began.
    """

    number: int
    group: str
    first_input: int
    next_input: int
    outcome: str
    # When the producer asked for the commit; never, if it did not.
    commit_started: float = math.inf


class GroupOffset(NamedTuple):
    """The offset of a group after all transactions have ended; 0 if it has none."""

    group: str
    offset: int


class Anomaly(NamedTuple):
    """A broken rule, and the events that show it."""

    kind: str
    evidence: str


@dataclass
class History:
    """`final` is the whole topic, read after all faults were healed and all sends had ended."""

    sends: list[Send] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    final: list[Read] = field(default_factory=list)
    end_offsets: list[EndOffset] = field(default_factory=list)
    commits: list[Commit] = field(default_factory=list)
    committed_offsets: list[CommittedOffset] = field(default_factory=list)
    transactions: list[Transaction] = field(default_factory=list)
    final_offsets: list[GroupOffset] = field(default_factory=list)

    def save(self, path: Path) -> None:
        """Writes one JSON object for each event."""
        with path.open("w") as file:
            for kind, events in vars(self).items():
                for event in events:
                    print(json.dumps({"kind": kind, **event._asdict()}), file=file)


def check(history: History) -> list[Anomaly]:
    """All anomalies of a history; none if it is correct."""
    rules = (
        _one_value_at_one_offset,
        _only_what_was_sent,
        _nothing_lost,
        _consumers_follow_the_final_read if history.transactions else _consumers_in_order,
        _sends_in_order,
        _end_offsets_current,
        _commits_kept,
        _only_committed_reads,
        _transactions_whole,
        _offsets_agree_with_outputs,
    )
    return [anomaly for rule in rules for anomaly in rule(history)]


def assert_correct(history: History, directory: Path) -> None:
    """On an anomaly, saves the history in `directory` and fails."""
    if anomalies := check(history):
        history.save(directory / "history.jsonl")
        kinds = dict(Counter(anomaly.kind for anomaly in anomalies))
        first = "\n".join(f"{kind}: {evidence}" for kind, evidence in anomalies[:10])
        raise AssertionError(f"{kinds} in {directory / 'history.jsonl'}\n{first}")


def _acknowledged(history: History) -> list[Send]:
    """Without those whose offset the client could not tell, as librdkafka after some retries."""
    return [send for send in history.sends if send.outcome == ACKNOWLEDGED and send.offset >= 0]


def _one_value_at_one_offset(history: History) -> Iterator[Anomaly]:
    values: dict[tuple[int, int], int] = {}
    places: dict[int, tuple[int, int]] = {}
    seen: list[Send | Read] = [*history.final, *history.reads, *_acknowledged(history)]
    for event in seen:
        place = (event.partition, event.offset)
        if (other := values.setdefault(place, event.value)) != event.value:
            yield Anomaly("inconsistent offset", f"{event}, but value {other} is there")
        if (first := places.setdefault(event.value, place)) != place:
            yield Anomaly("duplicate", f"{event} is also at {first}")


def _only_what_was_sent(history: History) -> Iterator[Anomaly]:
    sends = {send.value: send for send in history.sends}
    for read in [*history.final, *history.reads]:
        send = sends.get(read.value)
        if send is None or send.partition != read.partition:
            yield Anomaly("never sent", f"{read}")
        elif send.outcome == REFUSED:
            yield Anomaly("refused record read", f"{read} of {send}")
        elif send.checksum != read.checksum:
            yield Anomaly("corrupt record", f"{read} of {send}")


def _nothing_lost(history: History) -> Iterator[Anomaly]:
    kept = {read.value for read in history.final}
    committed = {one.number for one in history.transactions if one.outcome == COMMITTED}
    for send in history.sends:
        is_promised = send.transaction == NO_TRANSACTION or send.transaction in committed
        if send.outcome == ACKNOWLEDGED and is_promised and send.value not in kept:
            yield Anomaly("lost write", f"{send}")
    for read in history.reads:
        if read.value not in kept:
            yield Anomaly("uncommitted read", f"{read} is not in the final log")
    lengths: dict[int, int] = defaultdict(int)
    for read in history.final:
        lengths[read.partition] = read.offset + 1
    for end in history.end_offsets:
        if end.offset > lengths[end.partition]:
            yield Anomaly("uncommitted end offset", f"{end} is above the final log's")


def _consumers_in_order(history: History) -> Iterator[Anomaly]:
    for reads, skip in ((history.reads, "consumer skipped"), (history.final, "offset gap")):
        previous: dict[tuple[str, int], Read] = {}
        for read in reads:
            last = previous.get((read.consumer, read.partition))
            expected = last.offset + 1 if last else 0
            if read.offset != expected:
                kind = skip if read.offset > expected else "consumer went back"
                yield Anomaly(kind, f"{read} after {last}")
            elif last and read.epoch < last.epoch:
                yield Anomaly("epoch went back", f"{read} after {last}")
            previous[read.consumer, read.partition] = read


def _consumers_follow_the_final_read(history: History) -> Iterator[Anomaly]:
    """Markers and aborted records leave gaps, so the final read says which offset is next."""
    following: dict[tuple[int, int], int] = {}
    ends: dict[int, int] = {}
    for read in history.final:
        following[read.partition, ends.get(read.partition, -1)] = read.offset
        ends[read.partition] = read.offset
    positions: dict[tuple[str, int], int] = {}
    for read in [*history.final, *history.reads]:
        last = positions.get((read.consumer, read.partition), -1)
        if read.offset <= last:
            yield Anomaly("consumer went back", f"{read} after offset {last}")
        elif read.offset > following.get((read.partition, last), read.offset):
            yield Anomaly("consumer skipped", f"{read} after offset {last}")
        positions[read.consumer, read.partition] = read.offset


class _Highest:
    """The highest offset among the events that had ended before a given time."""

    def __init__(self, events: Iterable[Send | EndOffset]) -> None:
        ordered = sorted(events, key=lambda event: event.ended)
        self._times = [event.ended for event in ordered]
        self._offsets = list(itertools.accumulate((event.offset for event in ordered), max))

    def before(self, time: float) -> int:
        count = bisect.bisect_left(self._times, time)
        return self._offsets[count - 1] if count else -1


def _sends_in_order(history: History) -> Iterator[Anomaly]:
    acknowledged = _acknowledged(history)
    previous: dict[tuple[str, int], Send] = {}
    for send in sorted(acknowledged, key=lambda send: send.value):
        last = previous.get((send.producer, send.partition))
        if last and send.offset < last.offset:
            yield Anomaly("producer reordered", f"{send} after {last}")
        previous[send.producer, send.partition] = send
    for partition in {send.partition for send in acknowledged}:
        sends = [send for send in acknowledged if send.partition == partition]
        highest = _Highest(sends)
        for send in sends:
            if send.offset < (earlier := highest.before(send.started)):
                yield Anomaly("write in the past", f"{send} began after {earlier} was acknowledged")


def _end_offsets_current(history: History) -> Iterator[Anomaly]:
    """A deposed leader may report an old high watermark until it learns of its successor.

    A leader was not deposed if it later committed a record that had not been sent yet.
    """
    starts = {send.value: send.started for send in history.sends}
    led_until: dict[tuple[int, int], float] = defaultdict(lambda: float("-inf"))
    for read in history.final:
        term = (read.partition, read.epoch)
        led_until[term] = max(led_until[term], starts.get(read.value, float("-inf")))
    for partition, epoch in {(end.partition, end.epoch) for end in history.end_offsets}:
        ends = [end for end in history.end_offsets if end.partition == partition]
        reported = _Highest(end for end in ends if end.epoch <= epoch)
        written = _Highest(send for send in _acknowledged(history) if send.partition == partition)
        for end in (end for end in ends if end.epoch == epoch):
            if end.offset < (earlier := reported.before(end.started)):
                yield Anomaly("end offset went back", f"{end} after {earlier}")
            is_current = end.ended < led_until[partition, epoch]
            if is_current and end.offset <= (earlier := written.before(end.started)):
                yield Anomaly("stale end offset", f"{end} after {earlier} was acknowledged")


def _commits_kept(history: History) -> Iterator[Anomaly]:
    """A commit with an unknown outcome may take effect late, even after a newer one."""
    for fetched in history.committed_offsets:
        earlier = [commit for commit in history.commits if commit.started < fetched.started]
        last = max((one.offset for one in earlier if one.outcome == ACKNOWLEDGED), default=-1)
        possible = {last} | {one.offset for one in earlier if one.outcome == UNKNOWN}
        if fetched.offset not in possible:
            kind = "lost commit" if fetched.offset < last else "commit never made"
            yield Anomaly(kind, f"{fetched} after {last} was acknowledged")


def _only_committed_reads(history: History) -> Iterator[Anomaly]:
    """Adya's G1a, and reads before the commit, without which there is no cycle of reads (G1c)."""
    transactions = {one.number: one for one in history.transactions}
    writers = {send.value: transactions.get(send.transaction) for send in history.sends}
    for read in [*history.final, *history.reads]:
        if (writer := writers.get(read.value)) is None:
            continue
        if writer.outcome == ABORTED:
            yield Anomaly("aborted read", f"{read} of {writer}")
        elif read.received < writer.commit_started:
            yield Anomaly("uncommitted read", f"{read} before the commit of {writer}")


def _visible_transactions(history: History) -> set[int]:
    kept = {read.value for read in history.final}
    return {send.transaction for send in history.sends if send.value in kept} - {NO_TRANSACTION}


def _transactions_whole(history: History) -> Iterator[Anomaly]:
    """Whatever its producer was told, a transaction shows all its acknowledged records or none."""
    kept, visible = {read.value for read in history.final}, _visible_transactions(history)
    for send in history.sends:
        if send.transaction in visible and send.outcome == ACKNOWLEDGED and send.value not in kept:
            yield Anomaly("torn transaction", f"{send} is missing, but others of it are there")


def _offsets_agree_with_outputs(history: History) -> Iterator[Anomaly]:
    """A group's offset is always that of its last transaction whose records are visible."""
    visible = _visible_transactions(history)
    offsets: dict[str, int] = defaultdict(int)
    for one in sorted(history.transactions):
        if one.first_input != offsets[one.group]:
            evidence = f"{one} follows the outputs up to {offsets[one.group]}"
            yield Anomaly("offset disagrees with outputs", evidence)
        offsets[one.group] = one.next_input if one.number in visible else one.first_input
    for final in history.final_offsets:
        if final.offset != offsets[final.group]:
            evidence = f"{final} follows the outputs up to {offsets[final.group]}"
            yield Anomaly("offset disagrees with outputs", evidence)
