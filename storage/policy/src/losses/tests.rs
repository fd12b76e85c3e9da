//! The loss list against a set of offsets, and at its limits.

use std::collections::BTreeSet;
use std::ops::Range;

use storage_segments::limits::{
    LOSS_ENTRIES_MAX, LOSS_REFUSALS_MAX, LOSS_SESSION_ENTRIES_MAX, LOSS_WARNING_MS,
};
use storage_segments::log_key::LogKey;

use super::{Cause, Certainty, Ledger, Loss, LostFrom, Recipient, RecipientKind, Report};

fn key(partition: i32) -> LogKey {
    LogKey {
        topic_id: [7; 16],
        partition,
    }
}

fn mirror() -> Recipient {
    Recipient::new(RecipientKind::Mirror, "hq")
}

fn loss(partition: i32, offsets: Range<i64>, cause: Cause) -> Loss {
    let (key, topic) = (key(partition), "readings".to_owned());
    Loss::new(LostFrom { key, topic }, mirror(), offsets, cause)
}

fn node(author: u64) -> Ledger {
    Ledger::from_cursors(&[], author)
}

fn restarted(ledger: &Ledger, new_author: u64) -> Ledger {
    Ledger::from_cursors(&Vec::from_iter(ledger.to_cursors()), new_author)
}

fn copy(from: &Ledger, to: &mut Ledger) {
    for author in from.versions().into_keys() {
        to.import(&from.export(author, 0).unwrap(), 0);
    }
}

fn ranges(ledger: &Ledger) -> Vec<(i64, i64)> {
    let all = ledger.select(|_| true).into_iter();
    all.map(|one| (one.offsets.start, one.offsets.end))
        .collect()
}

#[test]
fn nodes_that_record_apart_agree_and_count_each_offset_once() {
    for seed in test_seeds::shifted(0..50) {
        let mut state = seed;
        let mut below = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            ((state >> 33) % bound).cast_signed()
        };
        let (mut nodes, mut expected) = ([node(1), node(2), node(3)], BTreeSet::new());
        for step in 10..90 {
            nodes.rotate_left(usize::try_from(below(3)).unwrap());
            let ([one, other, _], start) = (&mut nodes, below(500));
            match below(4) {
                0 => copy(one, other),
                1 => *one = restarted(one, step),
                kind => {
                    let cause = if kind == 2 {
                        Cause::Trim
                    } else {
                        Cause::DiskFull
                    };
                    let offsets = start..start + below(20);
                    expected.extend(offsets.clone());
                    one.record(loss(0, offsets, cause), below(100), 0);
                }
            }
        }
        for _ in 0..5 {
            let [one, other, _] = &mut nodes;
            copy(one, other);
            nodes.rotate_left(1);
        }
        let [first, second, third] = nodes.each_ref().map(|one| Report::new(one, 0));
        assert!(first == second && second == third, "seed {seed}");
        assert_eq!(
            first.lost_for(RecipientKind::Mirror, "hq"),
            expected.len() as u64
        );
        let listed = ranges(&nodes[0])
            .into_iter()
            .flat_map(|(start, end)| start..end);
        assert!(listed.eq(expected), "seed {seed}");
    }
}

#[test]
fn a_delivery_withdraws_an_entry_of_any_node_but_not_a_later_loss() {
    let (mut old, mut new) = (node(1), node(2));
    old.record(loss(0, 0..100, Cause::DiskFull), 0, 0);
    assert!(old.withdraw(key(0), &mirror(), &(0..10)));
    copy(&old, &mut new);
    assert!(new.withdraw(key(0), &mirror(), &(20..30)));
    assert!(!new.withdraw(key(0), &mirror(), &(20..30)));
    copy(&restarted(&new, 3), &mut old);
    assert_eq!(ranges(&old), [(10, 20), (30, 100)]);
    old.record(loss(0, 20..25, Cause::CentreLost), 0, 0);
    assert_eq!(Report::new(&old, 0).lost_records, 85);
}

#[test]
fn a_full_list_merges_ranges_and_keeps_every_offset_and_the_count() {
    let mut ledger = node(1);
    let offsets = || (2..1102_i64).map(|number| number * number);
    for offset in offsets() {
        ledger.record(loss(0, offset..offset + 1, Cause::Damage), 0, 0);
    }
    let listed = ranges(&ledger);
    assert_eq!(
        (listed.len(), Report::new(&ledger, 0).lost_records),
        (LOSS_ENTRIES_MAX, 1100)
    );
    assert!(offsets().all(|one| {
        listed
            .iter()
            .any(|(start, end)| (*start..*end).contains(&one))
    }));
}

#[test]
fn too_many_partitions_or_sessions_are_summed() {
    let mut ledger = node(1);
    for partition in 0..1100 {
        ledger.record(loss(partition, 0..10, Cause::DiskFull), 0, partition.into());
    }
    assert!(
        ledger
            .record_skip(loss(0, 0..10, Cause::Unknown), 0, 2000)
            .is_empty()
    );
    for client in 0..300 {
        let mut missed = loss(0, 0..1, Cause::Retention);
        missed.recipient = Recipient::new(RecipientKind::MqttSession, format!("{client:é<5000}"));
        ledger.record(missed, 0, 2000);
    }
    let mut other = node(2);
    copy(&restarted(&ledger, 3), &mut other);
    let report = Report::new(&other, 0);
    assert_eq!(
        report.losses.len(),
        LOSS_ENTRIES_MAX + LOSS_SESSION_ENTRIES_MAX + 2
    );
    assert_eq!(report.lost_for(RecipientKind::Mirror, "hq"), 11_000);
    assert_eq!(
        report.losses.iter().map(|row| row.records).sum::<u64>(),
        11_300
    );
}

#[test]
fn a_skip_takes_cause_and_certainty_from_the_log() {
    let (mut ledger, mut damage) = (node(1), loss(0, 5..1000, Cause::Damage));
    damage.recipient = Recipient::all();
    ledger.record(damage.with_certainty(Certainty::Possible), 0, 0);
    let added = ledger.record_skip(loss(0, 0..1000, Cause::Unknown), 0, 0);
    assert!(
        added
            .iter()
            .map(|one| one.cause)
            .eq([Cause::Damage, Cause::Unknown])
    );
    let report = Report::new(&ledger, 0);
    assert_eq!(
        (report.lost_records, report.possibly_lost_records),
        (5, 995)
    );
}

#[test]
fn an_open_ended_entry_is_listed_once_and_hides_no_later_loss() {
    let mut ledger = node(1);
    let open = loss(0, 7..7, Cause::Recovery).with_certainty(Certainty::Possible);
    for entry in [
        open.clone(),
        open,
        loss(0, 3..3, Cause::Trim),
        loss(0, 5..9, Cause::Trim),
    ] {
        ledger.record(entry, 0, 0);
    }
    assert_eq!(ranges(&ledger), [(5, 9), (7, 7)]);
}

#[test]
fn a_warning_ends_by_uptime_also_on_a_node_that_joins_later() {
    let (mut first, mut joined) = (node(1), node(2));
    first.record(loss(0, 0..5, Cause::Trim), 0, 100);
    let warns = |ledger: &Ledger, uptime_ms| Report::new(ledger, uptime_ms).losses[0].warning;
    let first = restarted(&first, 3);
    assert!(warns(&first, LOSS_WARNING_MS + 99) && !warns(&first, LOSS_WARNING_MS + 100));
    assert!(joined.import(&first.export(1, LOSS_WARNING_MS).unwrap(), 0));
    assert!(warns(&joined, 99) && !warns(&joined, 100));
    let mut crashed = first;
    crashed.handle_started(0);
    assert!(!warns(&crashed, LOSS_WARNING_MS));
}

#[test]
fn a_node_gets_its_lost_writes_back_and_refuses_a_cut_list() {
    let (mut own, mut peer) = (node(1), node(2));
    own.record(loss(0, 0..1, Cause::Trim), 0, 0);
    let mut older = restarted(&own, 3);
    for offset in 1..9 {
        own.record(loss(0, offset..offset + 1, Cause::Trim), 0, 0);
    }
    let bytes = own.export(1, 0).unwrap();
    assert!((0..bytes.len()).all(|length| !peer.import(&bytes[..length], 0)));
    copy(&own, &mut peer);
    older.record(loss(0, 20..21, Cause::Trim), 0, 0);
    copy(&peer, &mut older);
    copy(&older, &mut peer);
    assert_eq!(ranges(&peer), [(0, 9), (20, 21)]);
}

#[test]
fn refusals_are_counted_apart_from_other_entries_and_stored_only_when_committed() {
    let user = |number: usize| Recipient::new(RecipientKind::MqttUser, number.to_string());
    let (mut home, mut other) = (node(1), node(2));
    home.record(loss(0, 0..5, Cause::Trim), 0, 0);
    let (cursors, own_list) = (home.to_cursors(), home.export(1, 0));
    for number in (0..1000).chain([0, 0]) {
        home.count_refusal(user(number), Cause::Denied, 0);
    }
    assert_eq!(Report::new(&home, 0).lost_records, 5 + 1002);
    assert_eq!(home.to_cursors(), cursors);
    assert!(home.commit_refusals(0) && !home.commit_refusals(0));
    assert_eq!(home.export(1, 0), own_list);
    other.count_refusal(user(0), Cause::Denied, 0);
    other.count_refusal(user(0), Cause::TooLarge, 0);
    copy(&restarted(&home, 9), &mut other);
    let report = Report::new(&other, 0);
    assert_eq!(report.lost_records, 5 + 1004);
    assert_eq!(report.lost_for(RecipientKind::MqttUser, "0"), 5);
    // The stored list includes the sum without a name. The trim and the second cause add to it.
    assert_eq!(report.losses.len(), LOSS_REFUSALS_MAX + 2);
    assert_eq!(report.losses.iter().filter(|row| row.warning).count(), 1);
}

#[test]
fn a_rejected_record_stays_listed_until_a_read_accepts_it() {
    let mut ledger = node(1);
    for offsets in [2..5, 8..9] {
        ledger.record(loss(0, offsets, Cause::Rejected), 0, 0);
    }
    ledger.record(loss(0, 6..7, Cause::Damage), 0, 0);
    assert!(!ledger.withdraw(key(0), &mirror(), &(0..5)));
    assert!(!ledger.revoke_except(&loss(0, 0..10, Cause::Rejected), &[2, 3, 4, 8]));
    assert!(ledger.revoke_except(&loss(0, 0..8, Cause::Rejected), &[3]));
    assert_eq!(ranges(&ledger), [(3, 4), (6, 7), (8, 9)]);
}
