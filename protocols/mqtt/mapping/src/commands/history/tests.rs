//! What moves the moment before which commands are history, and what does not.

use std::sync::Arc;

use kafka_lite::limits::ENTRY_BYTES_MAX;
use kafka_lite::wall_clock::{ClockStatus, ClockTag, Correction, PeriodCorrection};

use super::{DownlinkStart, History, Moment, SiteClock};

const FIRST_BOOT: ClockTag = ClockTag(1);
const SECOND_BOOT: ClockTag = ClockTag(2);

/// A clock whose boots have these errors, and that does not know the present time.
fn clock(corrections: &[Correction]) -> SiteClock {
    let mut status = ClockStatus::default();
    for (&correction, tag) in corrections.iter().zip([FIRST_BOOT, SECOND_BOOT]) {
        status.corrections.periods.push(PeriodCorrection {
            tag,
            stored_ms: 0..=1000,
            correction,
        });
    }
    SiteClock {
        status: Arc::new(status),
        wall_ms: 1000,
        true_ms: None,
    }
}

fn start(wall_ms: i64, patterns: &[&str]) -> DownlinkStart {
    DownlinkStart {
        node_id: 0,
        directory: [7, 9],
        moment: Moment {
            tag: FIRST_BOOT,
            wall_ms,
            age_ms: 0,
        },
        patterns: Vec::from_iter(patterns.iter().copied().map(str::to_owned)),
        bootstrap: "centre:9092".to_owned(),
    }
}

/// Starts the downlink with a clock that is right, and stores the result.
fn run(history: &mut History, start: &DownlinkStart) {
    history.handle_start(start, &clock(&[Correction::None]));
    *history = History::decode(&history.encode());
}

fn first_new_ms(history: &History, topic: &str, clock: &SiteClock) -> Option<i64> {
    let is_match = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => topic.starts_with(prefix),
        None => pattern == topic,
    };
    Some(*history.new_times(is_match, None, clock)?.start())
}

fn moments<const N: usize>(history: &History, topics: [&str; N]) -> [i64; N] {
    topics.map(|topic| first_new_ms(history, topic, &clock(&[Correction::None])).unwrap())
}

#[test]
fn each_topic_keeps_the_moment_of_its_first_pattern() {
    let mut history = History::default();
    run(&mut history, &start(100, &["to.a"]));
    run(&mut history, &start(200, &["to.*"]));
    run(&mut history, &start(300, &["to.a", "to.b", "doors"]));
    let mut other_node = start(400, &["to.a", "to.b", "doors"]);
    other_node.node_id = 1;
    other_node.directory = [8, 8];
    run(&mut history, &other_node);
    let found = moments(&history, ["to.a", "to.b", "doors"]);
    assert_eq!(found, [100, 200, 300]);
}

#[test]
fn a_copy_resets_the_moment_once() {
    let mut history = History::default();
    run(&mut history, &start(100, &["a"]));
    for (wall_ms, patterns) in [(200, &["a"][..]), (300, &["a", "b"])] {
        let mut copy = start(wall_ms, patterns);
        copy.directory = [8, 9];
        run(&mut history, &copy);
    }
    assert_eq!(moments(&history, ["a", "b"]), [200, 300]);
}

#[test]
fn only_another_cluster_is_a_move_and_it_begins_with_the_new_address() {
    for (second_id, address, expected_ms) in [
        ("first", "other:9092", 100),
        ("second", "other:9092", 300),
        ("second", "centre:9092", 500),
    ] {
        let mut history = History::default();
        run(&mut history, &start(100, &["a"]));
        history.handle_centre("first", Moment::at(200));
        for wall_ms in [300, 400] {
            let mut changed = start(wall_ms, &["a"]);
            changed.bootstrap = address.to_owned();
            run(&mut history, &changed);
        }
        history.handle_centre(second_id, Moment::at(500));
        history.handle_centre(second_id, Moment::at(600));
        assert_eq!(moments(&history, ["a"]), [expected_ms]);
    }
}

#[test]
fn a_moment_is_unknown_until_its_clock_is_confirmed_and_then_outlasts_the_period() {
    let unconfirmed = clock(&[Correction::Pending(0)]);
    let mut history = History::default();
    history.handle_start(&start(100, &["a"]), &unconfirmed);
    history.handle_start(&start(200, &["a"]), &unconfirmed);
    assert_eq!(first_new_ms(&history, "a", &unconfirmed), None);
    let confirmed = clock(&[Correction::Shift(70_000)]);
    assert_eq!(first_new_ms(&history, "a", &confirmed), Some(70_100));
    history.handle_start(&start(300, &["a"]), &confirmed);
    assert_eq!(first_new_ms(&history, "a", &clock(&[])), Some(70_100));
}

#[test]
fn a_boot_that_was_never_confirmed_gives_way_to_the_next_one() {
    let mut history = History::default();
    history.handle_start(&start(100, &["a"]), &clock(&[Correction::Pending(0)]));
    let mut rebooted = start(50, &["a"]);
    rebooted.moment.tag = SECOND_BOOT;
    let lost = Correction::Estimate(0);
    history.handle_start(&rebooted, &clock(&[lost, Correction::Pending(0)]));
    let confirmed = clock(&[lost, Correction::Shift(70_000)]);
    assert_eq!(first_new_ms(&history, "a", &confirmed), Some(70_050));
}

#[test]
fn the_true_time_corrects_a_small_error_and_bounds_the_future() {
    let mut history = History::default();
    let mut noted_late = start(130, &["a"]);
    noted_late.moment.age_ms = 30;
    history.handle_start(&noted_late, &clock(&[Correction::Pending(0)]));
    let mut slow = clock(&[Correction::None]);
    slow.true_ms = Some(slow.wall_ms + 4000);
    let times = history.new_times(|_| true, None, &slow);
    assert_eq!(times, Some(4100..=65_000));
}

#[test]
fn an_upgrade_holds_only_what_the_last_release_was_holding() {
    let upgraded = start(100, &["to.*"]);
    let mut history = History::after_upgrade(&upgraded, &["to.old".to_owned()]);
    run(&mut history, &upgraded);
    run(&mut history, &start(200, &["to.*", "doors"]));
    let found = moments(&history, ["to.a", "to.old", "doors"]);
    assert_eq!(found, [i64::MIN, 100, 200]);
}

#[test]
fn the_entry_stays_small_and_keeps_the_configured_topics() {
    let mut history = History::default();
    for number in 0..400 {
        run(
            &mut history,
            &start(number, &["a", &format!("{number:0249}")]),
        );
        assert!(history.encode().len() < ENTRY_BYTES_MAX);
    }
    assert_eq!(moments(&history, ["a", &format!("{:0249}", 399)]), [0, 399]);
}
