"""The books report each kind of violation that is planted here."""

import pytest

from life.books import ALL, Account, Books, Command, Reading, Violation, check_time, describe

pytestmark = pytest.mark.default


def written(books, offsets):
    for offset in offsets:
        books.acknowledge(Reading(books.take_numbers(1)[0], "t", 0, offset, 0))
    return books


def loss(**changes):
    place = {"topic": "t", "partition": 0, "first_offset": 0, "last_offset": 3, "records": 4}
    return place | {"cause": "trim", "reader_kind": "mirror", "reader": "hq"} | changes


@pytest.fixture
def books():
    books = written(Books(), range(6))
    books.permit("trim", "mirror", "t", 0, range(4))
    return books


def unaccounted(books, *losses):
    return describe(books.unaccounted(Account("mirror", "hq", ["t"]), losses))


def test_only_a_listed_and_justified_loss_accounts_for_records(books):
    books.check_justified([loss()])
    assert unaccounted(books, loss()) == "t-0 4..5"
    assert unaccounted(books) == "t-0 0..5"
    assert unaccounted(books, loss(reader="other")) == "t-0 0..5"
    assert unaccounted(books, loss(cause="retention")) == "t-0 0..5"
    assert unaccounted(books, loss(records=3)) == "t-0 3..5"


def test_an_old_loss_does_not_cover_an_offset_that_is_used_again(books):
    assert unaccounted(written(books, [1]), loss(records=5)) == "t-0 1..1, t-0 4..5"


def test_a_listed_loss_needs_an_event():
    books = Books()
    books.permit("trim", "mirror", "t", 0, range(4))
    for changes in [
        {"cause": "unknown"},
        {"reader_kind": "bridge"},
        {"reader_kind": ALL},
        {"partition": 1},
        {"last_offset": 4, "records": 5},
        {"last_offset": None, "records": 0},
    ]:
        with pytest.raises(Violation, match="unjustified"):
            books.check_justified([loss(**changes)])


@pytest.mark.parametrize(
    ("is_exactly_once", "repeats", "accepted", "refused"),
    [
        (True, [], [0, 1], 1),
        (True, [], [0, 2], 1),
        (True, [1, 2], [0, 2, 1, 2], 2),
        (False, [], [0, 1, 0, 3, 1], 2),
    ],
)
def test_copies_and_wrong_order_are_reported(books, is_exactly_once, repeats, accepted, refused):
    account = Account("mirror", "hq", ["t"], is_exactly_once=is_exactly_once)
    account.allow_repeat(books.readings[one] for one in repeats)
    for number in accepted:
        account.receive(books.readings[number])
    with pytest.raises(Violation, match="order"):
        account.receive(books.readings[refused])


def test_a_reading_that_is_an_hour_early_is_falsified():
    reading = Reading(0, "t", 0, 0, 7200)
    check_time(reading, 7_201_000)
    with pytest.raises(Violation, match=r"wrong by -1\.0 hours"):
        check_time(reading, 3_600_000)


def test_a_command_is_owed_until_it_expires_and_must_not_arrive_afterwards():
    commands = Books().commands
    stale = Command(0, "to.valves", "valve", expires_at=100)
    fresh = Command(1, "to.valves", "valve", expires_at=900)
    commands.acknowledge(stale)
    commands.acknowledge(fresh)
    assert commands.handle_reachable("valve", now=200) == [stale]
    assert commands.missing("valve") == [fresh]
    with pytest.raises(Violation, match="late"):
        commands.receive("valve", stale.number, not_before=200)
    with pytest.raises(Violation, match="falsified"):
        commands.receive("pump", fresh.number, not_before=200)
    commands.receive("valve", fresh.number, not_before=200)
    assert commands.missing("valve") == []
