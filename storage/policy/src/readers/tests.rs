//! Tests of the rules for readers.

use std::time::Duration;

use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;

use super::*;

const LEADER: Role = Role::Leader { term: 1 };
const MIRRORS: (ReaderKind, Role) = (ReaderKind::Mirror, LEADER);

fn mirror(name: &str) -> Reader {
    Reader::new(ReaderKind::Mirror, name)
}

fn rejecting(name: &str) -> Selection {
    Selection {
        reader: mirror(name),
        when_full: Some(Unmirrored::Stays),
    }
}

fn stored(all: &[(&str, i64)]) -> Vec<(Reader, Position)> {
    all.iter()
        .map(|(name, offset)| (mirror(name), Position::at(*offset)))
        .collect()
}

/// The mirror `old` was renamed to `new`.
fn renamed(role: Role) -> Vec<ReaderState> {
    let mut positions = Positions::default();
    positions.handle_loaded(MIRRORS, stored(&[("old", 10), ("new", 50)]), &[]);
    positions.resolve((role, 5), &[rejecting("new")], |_| None)
}

#[test]
fn a_transform_holds_retention_unless_the_disk_is_full() {
    let mut positions = Positions::default();
    positions.set(&Reader::new(ReaderKind::Transform, "t"), Position::at(4));
    let readers = positions.resolve((LEADER, 0), &[], |_| None);
    assert_eq!(Holds::of(&readers, false).keep_from(), Some(4));
    assert_eq!(Holds::of(&readers, true).keep_from(), None);
}

#[test]
fn an_orphan_holds_retention_and_yields_for_space() {
    let holds = Holds::of(&renamed(LEADER), true);
    assert_eq!(
        (holds.keep_from(), holds.yielding_from()),
        (Some(10), Some(10))
    );
    assert_eq!(
        (holds.local_from(), holds.when_full()),
        (Some(50), Unmirrored::Stays)
    );
    assert_eq!(
        (
            holds.compaction_end(|| true),
            holds.compaction_end(|| false)
        ),
        (Some(10), Some(50))
    );
}

#[test]
fn releasing_an_orphan_leaves_the_other_holds() {
    let mut holds = Holds::of(&renamed(LEADER), false);
    for (end, frees, kept) in [
        (8, false, 10),
        (30, true, 30),
        (90, true, 50),
        (99, false, 50),
    ] {
        assert_eq!(holds.release_orphans_below(end), frees);
        assert_eq!(holds.keep_from(), Some(kept));
    }
}

#[test]
fn a_follower_holds_from_the_floor() {
    let readers = renamed(Role::Follower { floor: 70 });
    assert!(readers.iter().all(|one| !one.is_known));
    let holds = Holds::of(&readers, false);
    assert_eq!(
        (holds.local_from(), holds.yielding_from()),
        (Some(70), Some(10))
    );
}

#[test]
fn only_the_upload_and_local_holds_prevent_eviction() {
    let mut readers = renamed(LEADER);
    readers.push(ReaderState {
        reader: Reader::new(ReaderKind::Upload, ""),
        hold_from: 80,
        ..readers[0].clone()
    });
    let mut holds = Holds::of(&readers, false);
    assert_eq!(
        (holds.keep_from(), holds.local_from(), holds.yielding_from()),
        (Some(10), Some(80), None)
    );
    holds.add_local(LocalHold {
        first_offset: 60,
        when_full: Unmirrored::Stays,
    });
    assert_eq!(holds.local_from(), Some(60));
}

#[test]
fn unloaded_positions_hold_everything_and_yield_when_overdue() {
    for (is_overdue, firm) in [(false, Some(3)), (true, None)] {
        let mut holds = Holds::default();
        holds.add_unloaded(3, is_overdue);
        assert_eq!((holds.keep_from(), holds.local_from()), (Some(3), firm));
    }
}

#[test]
fn each_leadership_loads_each_kind_again() {
    let (mut positions, next) = (Positions::default(), Role::Leader { term: 2 });
    positions.handle_loaded(
        (ReaderKind::Mirror, Role::Follower { floor: 0 }),
        Vec::new(),
        &[],
    );
    assert!(!positions.is_loaded(ReaderKind::Mirror, LEADER));
    positions.handle_loaded(MIRRORS, Vec::new(), &[]);
    assert!(positions.is_loaded(ReaderKind::Mirror, LEADER));
    positions.handle_loaded((ReaderKind::Bridge, next), Vec::new(), &[]);
    assert!(!positions.is_loaded(ReaderKind::Mirror, next));
}

#[test]
fn a_load_drops_forgotten_readers_and_takes_no_running_one_back() {
    let (mut positions, selected) = (
        Positions::default(),
        [rejecting("a"), rejecting("unstarted")],
    );
    positions.set(&mirror("a"), Position::at(9));
    positions.set(&mirror("forgotten"), Position::at(1));
    positions.handle_loaded(MIRRORS, stored(&[("a", 7)]), &selected);
    let readers = positions.resolve((LEADER, 2), &selected, |_| None);
    assert_eq!(
        Vec::from_iter(readers.iter().map(|one| one.position)),
        [9, 2]
    );
}

#[test]
fn reports_add_records_and_take_the_highest_age() {
    let mut total = Report::default();
    for (topic, age_seconds) in [("a", 9), ("b", 4)] {
        let mut part = Report::default();
        for state in renamed(LEADER) {
            part.add(
                topic,
                state,
                Lag {
                    records: 3,
                    bytes: 5,
                    waited_seconds: age_seconds,
                    age_seconds,
                },
            );
        }
        total.merge(part);
    }
    assert_eq!(
        total.lag(ReaderKind::Mirror, "old"),
        Lag {
            records: 6,
            bytes: 10,
            waited_seconds: 9,
            age_seconds: 9
        }
    );
    let counts = total.readers.iter().map(|one| {
        (
            one.partitions,
            one.orphaned_topics.len(),
            one.orphaned_records,
        )
    });
    assert_eq!(Vec::from_iter(counts), [(2, 0, 0), (0, 2, 6)]);
}

#[test]
fn a_backlog_is_as_old_as_its_first_record_unless_the_timestamp_is_wrong() {
    let (seconds, wall_ms) = (Duration::from_secs, WALL_CLOCK_PLAUSIBLE_MS + 90_000);
    for (timestamp_ms, age) in [(wall_ms - 60_000, 60), (-1, 7), (5, 7), (i64::MAX, 7)] {
        let mut backlog = Backlog::new(seconds(0), 4..9, true);
        assert_eq!(backlog.due_read(seconds(0)), Some(4));
        backlog.handle_read(seconds(0), 4, Some(timestamp_ms));
        assert_eq!(backlog.age(seconds(7), wall_ms, None), seconds(age));
        assert_eq!(backlog.due_read(seconds(999)), None);
    }
}

#[test]
fn only_a_backlog_that_lasts_is_read() {
    let (first, later) = (
        Backlog::new(Duration::ZERO, 4..9, false),
        Duration::from_secs(10),
    );
    assert_eq!(first.due_read(Duration::ZERO), None);
    assert!(first.clone().continued(later, 9..20).is_none());
    assert_eq!(
        first.continued(later, 8..20).unwrap().due_read(later),
        Some(8)
    );
}
