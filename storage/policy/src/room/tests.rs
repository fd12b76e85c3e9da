//! Examples of the order in which segments are deleted for space.

use std::collections::BTreeSet;

use storage_segments::cache::LogSlot;
use storage_segments::disk_budget::RoomWanted;
use storage_segments::retention::LogFacts;
use storage_segments::segment::ClosedSegment;

use super::{BudgetLog, BudgetPlan, Reach, Space, Unmirrored, plan_room};

fn plan_budget(logs: &[BudgetLog<'_>], bytes: u64) -> BudgetPlan {
    super::plan_budget(logs, bytes, &BTreeSet::new(), Reach::Undelivered)
}

/// Closed segments of ten offsets and 100 bytes each.
fn closed(timestamps: &[i64]) -> Vec<ClosedSegment> {
    let segment = |(number, max_timestamp): (i64, &i64)| ClosedSegment {
        base_offset: number * 10,
        next_offset: number * 10 + 10,
        max_timestamp: Some(*max_timestamp),
        size_bytes: 100,
        packed_bytes: 0,
    };
    (0..).zip(timestamps).map(segment).collect()
}

/// A log with these closed segments and an active one of five offsets and 50 bytes, all
/// committed and not held.
fn log(slot: LogSlot, closed: &[ClosedSegment]) -> BudgetLog<'_> {
    let base_offset = closed.last().map_or(0, |last| last.next_offset);
    let active = ClosedSegment {
        base_offset,
        next_offset: base_offset + 5,
        max_timestamp: Some(1000),
        size_bytes: 50,
        packed_bytes: 0,
    };
    BudgetLog {
        slot,
        yielding_from: None,
        facts: LogFacts {
            closed,
            active_base_offset: base_offset,
            active_size_bytes: 50,
            active: Some(active),
            active_max_timestamp: Some(1000),
            log_start_offset: 0,
            high_watermark: base_offset + 5,
            hold_from: None,
        },
        delete: true,
        unmirrored: Unmirrored::Stays,
        is_tiered: false,
        is_permanent: false,
        is_mirrored_unchanged: false,
        awaits_space: false,
    }
}

#[test]
fn a_yielding_hold_goes_after_free_records_and_before_firm_holds() {
    let (old, middle, young) = (closed(&[1]), closed(&[2, 3]), closed(&[4]));
    let logs = [
        held(log(0, &old), 0, Unmirrored::Goes { priority: 9 }),
        BudgetLog {
            yielding_from: Some(0),
            ..held(log(1, &middle), 10, Unmirrored::Stays)
        },
        log(2, &young),
    ];
    assert_eq!(plan_budget(&logs, 1000).remove, [(2, 0), (1, 0), (0, 0)]);
}

#[test]
fn uploaded_segments_go_before_older_ones_that_would_be_lost() {
    let (old, young) = (closed(&[1, 2]), closed(&[8, 9]));
    let tiered = BudgetLog {
        is_tiered: true,
        ..held(log(1, &young), 10, Unmirrored::Stays)
    };
    assert_eq!(
        plan_budget(&[log(0, &old), tiered], 200).remove,
        [(1, 0), (0, 0)]
    );
}

fn held<'a>(mut log: BudgetLog<'a>, from: i64, unmirrored: Unmirrored) -> BudgetLog<'a> {
    log.facts.hold_from = Some(from);
    log.unmirrored = unmirrored;
    log
}

const fn goes(priority: u8) -> Unmirrored {
    Unmirrored::Goes { priority }
}

fn rolled(plan: &BudgetPlan) -> Vec<LogSlot> {
    plan.roll.iter().copied().collect()
}

#[test]
fn the_oldest_of_all_logs_go_and_compacted_ones_never() {
    let (first, second) = (closed(&[1, 5, 6, 7]), closed(&[2, 3, 8, 9]));
    let compacted = BudgetLog {
        delete: false,
        ..log(3, &first)
    };
    let logs = [log(1, &first), log(2, &second), compacted];
    let plan = plan_budget(&logs, 250);
    assert_eq!(plan.remove, [(1, 0), (2, 0), (2, 10)]);
    assert_eq!((plan.unmet_bytes, rolled(&plan)), (0, vec![]));
    assert_eq!(
        plan.log_start_offsets.into_iter().collect::<Vec<_>>(),
        [(1, 10), (2, 20)]
    );
    assert_eq!(plan_budget(&logs, 0).remove, []);
}

#[test]
fn active_segments_are_closed_when_nothing_closed_is_left() {
    let (first, none) = (closed(&[1, 2]), closed(&[]));
    let mut busy = log(1, &first);
    busy.facts.active = busy.facts.active.map(|active| ClosedSegment {
        max_timestamp: Some(2000),
        ..active
    });
    let logs = [busy, log(2, &none)];
    let plan = plan_budget(&logs, 200);
    assert_eq!((plan.remove.len(), rolled(&plan)), (2, vec![]));
    // The one with the older records first.
    let plan = plan_budget(&logs, 201);
    assert_eq!((plan.unmet_bytes, rolled(&plan)), (0, vec![2]));
    let plan = plan_budget(&logs, 260);
    assert_eq!((plan.unmet_bytes, rolled(&plan)), (0, vec![1, 2]));
    let plan = plan_budget(&logs, 1000);
    assert_eq!((plan.unmet_bytes, rolled(&plan)), (700, vec![1, 2]));
    assert_eq!(plan.log_start_offsets[&1], 20);
}

#[test]
fn what_is_uncommitted_stays() {
    let segments = closed(&[1, 2]);
    let mut one = log(1, &segments);
    for (high_watermark, expected) in [(24, (2, 0)), (25, (2, 1)), (19, (1, 0)), (9, (0, 0))] {
        one.facts.high_watermark = high_watermark;
        let plan = plan_budget(&[one], 1000);
        let found = (plan.remove.len(), plan.roll.len());
        assert_eq!(found, expected, "{high_watermark}");
    }
    one.facts.high_watermark = 25;
    one.facts.active = None;
    assert_eq!(rolled(&plan_budget(&[one], 1000)), Vec::<LogSlot>::new());
}

#[test]
fn what_is_not_mirrored_goes_last_and_the_least_urgent_first() {
    let segments = closed(&[1, 2, 3, 4]);
    let logs = [
        // The oldest records are the most urgent ones.
        held(log(1, &segments), 0, goes(0)),
        held(log(2, &segments), 20, goes(7)),
        log(3, &segments),
    ];
    let order = |bytes| {
        let plan = plan_budget(&logs, bytes);
        let slots: Vec<LogSlot> = plan.remove.iter().map(|(slot, _)| *slot).collect();
        (slots, rolled(&plan), plan.unmet_bytes)
    };
    // Mirrored and never mirrored ones, by age, then what log 3 has not closed.
    assert_eq!(order(600), (vec![2, 3, 2, 3, 3, 3], vec![], 0));
    assert_eq!(order(650), (vec![2, 3, 2, 3, 3, 3], vec![3], 0));
    // Then the rest of log 2 with its active segment, and log 1 at last.
    let (slots, roll, unmet) = order(900);
    assert_eq!((slots.len(), roll, unmet), (8, vec![2, 3], 0));
    let (slots, roll, unmet) = order(901);
    assert_eq!((slots.last(), roll, unmet), (Some(&1), vec![2, 3], 0));
    let (slots, roll, unmet) = order(2000);
    assert_eq!((slots.len(), roll, unmet), (12, vec![1, 2, 3], 650));
}

#[test]
fn what_must_not_go_unmirrored_loses_what_is_mirrored_and_no_more() {
    let segments = closed(&[1, 2, 3, 4]);
    let logs = [
        held(log(1, &segments), 25, Unmirrored::Stays),
        held(log(2, &segments), 45, goes(1)),
    ];
    let plan = plan_budget(&logs, 5000);
    assert_eq!(plan.log_start_offsets[&1], 20);
    assert_eq!(plan.log_start_offsets[&2], 40);
    assert_eq!(rolled(&plan), [2]);
    assert_eq!(plan.unmet_bytes, 5000 - 200 - 450);
    let none_mirrored = held(log(1, &segments), 0, Unmirrored::Stays);
    let plan = plan_budget(&[none_mirrored], 100);
    let nothing = BudgetPlan {
        unmet_bytes: 100,
        ..BudgetPlan::default()
    };
    assert_eq!(plan, nothing);
}

#[test]
fn room_that_cannot_be_reached_costs_no_record() {
    let (old, segments) = (closed(&[1, 2, 3, 4]), closed(&[5, 6]));
    let compacted = BudgetLog {
        delete: false,
        ..log(1, &old)
    };
    // 450 bytes that stay, 250 that may go, and 40 after the ends of segments.
    let logs = [compacted, log(2, &segments)];
    let removed = |limit_bytes, refused_bytes_min, refused_bytes_max, ahead_bytes| {
        let wanted = RoomWanted {
            refused_bytes_min,
            refused_bytes_max,
            ahead_bytes,
            ..RoomWanted::default()
        };
        let plan = plan_room(&logs, Space::with_limit(740, limit_bytes), wanted);
        plan.map(|plan| (plan.remove.len() + plan.roll.len(), plan.unmet_bytes))
    };
    assert_eq!(removed(1000, 0, 0, 260), None, "there is room");
    assert_eq!(removed(1000, 0, 0, 300), Some((1, 0)));
    assert_eq!(
        removed(750, 0, 0, 300),
        None,
        "for later it is not worth it"
    );
    assert_eq!(
        removed(750, 20, 20, 300),
        Some((1, 0)),
        "for what was refused it is"
    );
    assert_eq!(
        removed(750, 20, 290, 300),
        Some((3, 30)),
        "with the ends of segments"
    );
    assert_eq!(
        removed(750, 20, 400, 400),
        Some((1, 0)),
        "the smallest goes on"
    );
    assert_eq!(
        removed(750, 400, 400, 400),
        Some((0, 140)),
        "and nothing for nothing"
    );
}

#[test]
fn a_spared_log_gives_way_only_where_that_lets_intake_go_on() {
    const LIMIT: u64 = 64 << 20;
    let segments = closed(&[1, 2]);
    let refused = RoomWanted {
        refused_bytes_min: 100,
        refused_bytes_max: 100,
        ahead_bytes: 100,
        ..RoomWanted::default()
    };
    let removed = |logs: &[BudgetLog<'_>]| {
        let plan = plan_room(logs, Space::with_limit(LIMIT, LIMIT), refused);
        plan.unwrap().remove
    };
    let waiting = BudgetLog {
        awaits_space: true,
        ..log(2, &[])
    };
    assert_eq!(removed(&[log(1, &segments), waiting]), [(1, 0)]);
    let rejecting = held(waiting, 0, Unmirrored::Stays);
    assert_eq!(removed(&[log(1, &segments), rejecting]), []);
    let permanent = BudgetLog {
        is_permanent: true,
        ..log(1, &segments)
    };
    assert_eq!(removed(&[permanent, waiting]), []);
}

#[test]
fn a_program_that_takes_all_freed_space_gets_few_segments() {
    let (mut backoff, mut count) = (super::DeviceBackoff::default(), 0);
    for now in (0..3600).map(std::time::Duration::from_secs) {
        if backoff.allows(now) {
            backoff.handle_deletion(now, false);
            count += 1;
        }
    }
    assert_eq!(count, 20);
    let later = std::time::Duration::from_secs(4000);
    backoff.handle_deletion(later, true);
    assert!(backoff.allows(later));
}

#[test]
fn a_device_that_gains_nothing_from_deletions_costs_only_delivered_records() {
    let segments = closed(&[1, 2, 3]);
    let wanted = RoomWanted {
        device_bytes: 1,
        ..RoomWanted::default()
    };
    let removed_count = |backoff: &super::DeviceBackoff, log: BudgetLog<'_>| {
        let mut space = Space::with_limit(350, 1000);
        space.device_bytes = Some(space.device_goal_bytes(wanted) - 100);
        space.is_device_exhausted = backoff.is_exhausted();
        plan_room(&[log], space, wanted).map_or(0, |plan| plan.remove.len())
    };
    let delivered = log(1, &segments);
    let backlog = held(delivered, 0, Unmirrored::Goes { priority: 0 });
    let mut backoff = super::DeviceBackoff::default();
    for _ in 0..storage_segments::limits::SPARE_FAILURES_MAX {
        assert_eq!(removed_count(&backoff, backlog), 1);
        backoff.handle_deletion(std::time::Duration::ZERO, false);
        backoff.handle_free_space(0);
    }
    assert_eq!(removed_count(&backoff, backlog), 0);
    assert_eq!(removed_count(&backoff, delivered), 1);
    backoff.handle_free_space(4096);
    assert_eq!(removed_count(&backoff, backlog), 1);
}

#[test]
fn without_a_limit_a_full_disk_costs_only_records_that_the_centre_has() {
    let segments = closed(&[1, 2, 3]);
    let full = Space {
        limit_bytes: None,
        target_bytes: u64::MAX,
        device_bytes: Some(0),
        ..Space::with_limit(350, 0)
    };
    let arrival = RoomWanted {
        device_bytes: 1,
        ..RoomWanted::default()
    };
    let removed = |log: BudgetLog<'_>| plan_room(&[log], full, arrival).unwrap().remove;
    let mirrored = BudgetLog {
        is_mirrored_unchanged: true,
        ..held(log(0, &segments), 20, goes(0))
    };
    assert_eq!(removed(mirrored), [(0, 0), (0, 10)]);
    assert_eq!(plan_room(&[mirrored], full, RoomWanted::default()), None);
    let mut kept = [mirrored; 5];
    kept[0].is_mirrored_unchanged = false;
    kept[1].is_permanent = true;
    kept[2].is_tiered = true;
    kept[3].delete = false;
    kept[4].yielding_from = Some(0);
    for log in kept {
        assert_eq!(removed(log), [], "{log:?}");
    }
    let almost_enough = Space {
        device_bytes: Some(full.device_goal_bytes(arrival) - 1),
        ..full
    };
    let plan = plan_room(&[mirrored], almost_enough, arrival).unwrap();
    assert_eq!(plan.remove, [(0, 0)]);
}
