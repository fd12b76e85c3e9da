"""The history checker accepts correct histories and reports each kind of anomaly."""

import os
import random

import pytest

from support.history import (
    ACKNOWLEDGED,
    REFUSED,
    UNKNOWN,
    Commit,
    CommittedOffset,
    EndOffset,
    History,
    Read,
    Send,
    check,
)

pytestmark = pytest.mark.default
ROUNDS = 1000 if os.environ.get("TEST_SUITE") == "long" else 30


def correct_history(chance):
    """Two partitions with changes of leader, overlapping sends and all three outcomes."""
    history = History()
    ends, epochs, deposed, committed = [0, 0], [1, 1], [None, None], -1
    for now in range(120):
        partition = now % 2
        if chance.random() < 0.08:
            deposed[partition] = (epochs[partition], ends[partition])
            epochs[partition] += chance.randint(1, 3)
        # The first sends guarantee that every anomaly can be planted.
        fixed = [ACKNOWLEDGED] * 8 + [REFUSED, UNKNOWN]
        outcome = fixed[now] if now < 10 else chance.choice(fixed)
        offset = ends[partition] if outcome == ACKNOWLEDGED else -1
        times = (now - chance.uniform(0, 5), now + chance.uniform(0, 5))
        producer, checksum = f"producer-{now // 2 % 2}", chance.getrandbits(32)
        history.sends.append(Send(producer, partition, now, checksum, *times, outcome, offset))
        if outcome == ACKNOWLEDGED or (outcome == UNKNOWN and chance.random() < 0.5):
            read = Read("final", partition, ends[partition], now, checksum, epochs[partition])
            history.final.append(read)
            ends[partition] += 1
        reports = [(epochs[partition], ends[partition]), deposed[partition]]
        for epoch, end in filter(None, reports):
            history.end_offsets.append(EndOffset(partition, epoch, end, now + 0.1, now + 0.2))
        history.commits.append(Commit(now, now + 0.3, now + 0.4, outcome))
        late = [commit.offset for commit in history.commits if commit.outcome == UNKNOWN]
        if outcome == ACKNOWLEDGED:
            committed = now
        elif late and chance.random() < 0.5:
            committed = chance.choice(late)
        history.committed_offsets.append(CommittedOffset(committed, now + 0.5))
    history.reads = [read._replace(consumer="consumer") for read in history.final[:60]]
    return history


def change(events, chance, condition=lambda _: True, **fields):
    """Changes a random event that meets the condition. Each field is a function of the event."""
    index = chance.choice([index for index, event in enumerate(events) if condition(event)])
    events[index] = events[index]._replace(**{k: new(events[index]) for k, new in fields.items()})


def is_acknowledged(send):
    return send.outcome == ACKNOWLEDGED


def append_to_final(history, value, checksum, partition):
    last = [read for read in history.final if read.partition == partition][-1]
    history.final.append(last._replace(offset=last.offset + 1, value=value, checksum=checksum))


def inconsistent_offset(history, chance):
    change(history.sends, chance, is_acknowledged, offset=lambda send: abs(send.offset - 1))


def duplicate(history, chance):
    read = chance.choice(history.final)
    append_to_final(history, read.value, read.checksum, read.partition)


def never_sent(history, chance):
    append_to_final(history, 1000, 0, chance.randrange(2))


def refused_record_read(history, chance):
    send = chance.choice([send for send in history.sends if send.outcome == REFUSED])
    append_to_final(history, send.value, send.checksum, send.partition)


def corrupt_record(history, chance):
    reads = chance.choice([history.reads, history.final])
    change(reads, chance, checksum=lambda read: read.checksum ^ 1)


def lost_write(history, chance):
    send = chance.choice(list(filter(is_acknowledged, history.sends)))
    history.final = [read for read in history.final if read.value < send.value]


def uncommitted_read(history, chance):
    value = chance.choice(history.reads).value
    history.sends[value] = history.sends[value]._replace(outcome=UNKNOWN, offset=-1)
    history.final = [read for read in history.final if read.value != value]


def uncommitted_end_offset(history, chance):
    change(history.end_offsets, chance, offset=lambda _: len(history.sends))


def consumer_skipped(history, chance):
    del history.reads[chance.randrange(40)]


def consumer_went_back(history, chance):
    history.reads.append(chance.choice(history.reads))


def offset_gap(history, chance):
    del history.final[chance.randrange(40)]


def epoch_went_back(history, chance):
    change(history.final, chance, lambda read: read.offset > 0, epoch=lambda _: 0)


def producer_reordered(history, chance):
    first = chance.randrange(4)
    one, other = history.sends[first], history.sends[first + 4]
    history.sends[first] = one._replace(offset=other.offset)
    history.sends[first + 4] = other._replace(offset=one.offset)


def write_in_the_past(history, chance):
    late = {"started": lambda _: 500, "ended": lambda _: 501}
    change(history.sends, chance, lambda send: send.value < 6, **late)


def end_offset_went_back(history, chance):
    end = chance.choice(history.end_offsets)
    epoch = end.epoch + chance.randrange(2)
    history.end_offsets.append(EndOffset(end.partition, epoch, end.offset - 1, 500, 501))


def stale_end_offset(history, chance):
    """The leader omits the last acknowledged record, and then commits another."""
    partition = chance.randrange(2)
    acknowledged = filter(is_acknowledged, history.sends)
    offset = max(send.offset for send in acknowledged if send.partition == partition)
    history.sends.append(Send("prober", partition, 1000, 0, 502, 503, UNKNOWN))
    append_to_final(history, 1000, 0, partition)
    history.end_offsets = [EndOffset(partition, history.final[-1].epoch, offset, 500, 501)]


def lost_commit(history, chance):
    older = chance.randint(-1, 6)
    change(history.committed_offsets, chance, lambda one: one.started > 7, offset=lambda _: older)


def commit_never_made(history, chance):
    change(history.committed_offsets, chance, offset=lambda one: int(one.started) + 1)


def test_correct_histories_have_no_anomaly(seeded):
    for _ in range(10 * ROUNDS):
        assert check(correct_history(seeded)) == []


@pytest.mark.parametrize(
    "plant",
    [
        inconsistent_offset,
        duplicate,
        never_sent,
        refused_record_read,
        corrupt_record,
        lost_write,
        uncommitted_read,
        uncommitted_end_offset,
        consumer_skipped,
        consumer_went_back,
        offset_gap,
        epoch_went_back,
        producer_reordered,
        write_in_the_past,
        end_offset_went_back,
        stale_end_offset,
        lost_commit,
        commit_never_made,
    ],
)
def test_each_anomaly_is_reported_under_its_name(seeded, plant):
    for _ in range(ROUNDS):
        chance = random.Random(seeded.getrandbits(32))
        history = correct_history(chance)
        plant(history, chance)
        assert plant.__name__.replace("_", " ") in {anomaly.kind for anomaly in check(history)}
