"""The history checker accepts correct transactions and reports each anomaly of theirs."""

import math
import random

import pytest

from support.history import (
    ABORTED,
    ACKNOWLEDGED,
    COMMITTED,
    UNKNOWN,
    GroupOffset,
    History,
    Read,
    Send,
    Transaction,
    check,
)

pytestmark = pytest.mark.default
# The outcome that the producer saw, and whether the transaction took effect.
ENDINGS = [(COMMITTED, True), (ABORTED, False), (UNKNOWN, True), (UNKNOWN, False)]
FIRST_COMMITTED, FIRST_ABORTED, FIRST_UNKNOWN = 0, 1, 2


def correct_history(chance):
    """Transaction n writes the value 2n + p to each partition p; a marker follows each record."""
    history, offsets = History(), {"a": 0, "b": 0}
    for number in range(30):
        outcome, is_visible = ENDINGS[number] if number < 4 else chance.choice(ENDINGS)
        is_last = number >= 28
        outcome, is_visible = (COMMITTED, True) if is_last else (outcome, is_visible)
        group = "ab"[number % 2]
        for partition in (0, 1):
            value, offset = 2 * number + partition, 2 * number
            times = (number, number + 0.1)
            send = Send(group, partition, value, value, *times, ACKNOWLEDGED, offset, number)
            history.sends.append(send)
            if is_visible:
                read = Read("final", partition, offset, value, value, 1)
                history.final.append(read)
                history.reads.append(read._replace(consumer="live", received=number + 0.6))
        asked = math.inf if outcome == ABORTED else number + 0.5
        transaction = Transaction(number, group, offsets[group], number + 1, outcome, asked)
        history.transactions.append(transaction)
        if is_visible:
            offsets[group] = number + 1
    history.final_offsets = [GroupOffset(*one) for one in offsets.items()]
    return history


def hide(history, *values):
    for reads in (history.final, history.reads):
        reads[:] = [read for read in reads if read.value not in values]


def show_aborted_record_to_one_consumer(history):
    value = 2 * FIRST_ABORTED
    history.reads.insert(2, Read("live", 0, value, value, value, 1, 99))


def report_a_commit_as_aborted(history):
    history.transactions[FIRST_UNKNOWN] = history.transactions[FIRST_UNKNOWN]._replace(
        outcome=ABORTED
    )


def read_before_the_commit(history):
    history.reads[0] = history.reads[0]._replace(received=0.3)


def commit_an_offset_without_outputs(history):
    history.transactions[3] = history.transactions[3]._replace(first_input=FIRST_ABORTED + 1)


def lose_the_last_offset(history):
    history.final_offsets[0] = GroupOffset("a", history.transactions[28].first_input)


DISAGREES = "offset disagrees with outputs"
PLANTED = [
    (show_aborted_record_to_one_consumer, {"aborted read", "uncommitted read"}),
    (report_a_commit_as_aborted, {"aborted read"}),
    (read_before_the_commit, {"uncommitted read"}),
    (lambda history: hide(history, 2 * FIRST_UNKNOWN), {"torn transaction"}),
    (lambda history: hide(history, FIRST_COMMITTED), {"torn transaction", "lost write"}),
    (lambda history: hide(history, 0, 1), {"lost write", DISAGREES}),
    (lambda history: hide(history, 2 * FIRST_UNKNOWN, 2 * FIRST_UNKNOWN + 1), {DISAGREES}),
    (commit_an_offset_without_outputs, {DISAGREES}),
    (lose_the_last_offset, {DISAGREES}),
    (lambda history: history.reads.pop(2), {"consumer skipped"}),
    (lambda history: history.reads.append(history.reads[0]), {"consumer went back"}),
]


def test_correct_histories_pass():
    for seed in range(30):
        assert check(correct_history(random.Random(seed))) == []


@pytest.mark.parametrize(("plant", "kinds"), PLANTED)
def test_a_planted_anomaly_is_reported(plant, kinds):
    for seed in range(10):
        history = correct_history(random.Random(seed))
        plant(history)
        assert {anomaly.kind for anomaly in check(history)} == kinds
