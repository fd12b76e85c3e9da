//! Situations that the simulation does not draw.

use kafka_lite::wall_clock::{ClockTag, Correction};

use crate::limits::{CONFIRMATIONS_MAX, PERIODS_MAX};
use crate::{CentreReading, Sample, Timeline};

const START: i64 = 1_800_000_000_000;
const HOUR: i64 = 3_600_000;

/// A node whose wall clock is `error_ms` ahead of `START` plus its boot clock.
struct Node {
    timeline: Timeline,
    boot_ms: i64,
    error_ms: i64,
    is_synchronized: bool,
}

impl Node {
    fn new(error_ms: i64, first_id: u64) -> Self {
        let now = Sample {
            wall_ms: START + error_ms,
            ..Sample::default()
        };
        Self {
            timeline: Timeline::new(1, now, first_id),
            boot_ms: 0,
            error_ms,
            is_synchronized: false,
        }
    }

    fn now(&self) -> Sample {
        let wall_ms = START + self.boot_ms + self.error_ms;
        Sample {
            boot_ms: self.boot_ms,
            wall_ms,
            synchronized_ms: self.is_synchronized.then_some(wall_ms),
        }
    }

    fn set(&mut self, error_ms: i64, is_synchronized: bool) {
        self.error_ms = error_ms;
        self.is_synchronized = is_synchronized;
        self.timeline.handle_sample(self.now());
    }

    /// Runs for two hours, and returns a reading from the middle of them.
    fn run(&mut self) -> (ClockTag, i64) {
        self.boot_ms += 2 * HOUR;
        self.timeline.handle_sample(self.now());
        (self.timeline.open_period(), self.now().wall_ms - HOUR)
    }

    fn read_centre(&mut self, centre_id: u32, error_ms: i64, is_authenticated: bool) {
        let time_ms = START + self.boot_ms + error_ms;
        self.timeline.handle_centre_time(CentreReading {
            centre_id,
            time_ms,
            is_authenticated,
        });
    }

    fn find(&self, (tag, stored_ms): (ClockTag, i64)) -> Correction {
        self.timeline.status().corrections.find(tag, stored_ms)
    }
}

#[test]
fn a_step_gives_an_estimate_and_a_confirmation_replaces_it() {
    let mut node = Node::new(-3 * HOUR, 1);
    let reading = node.run();
    node.set(100_000 * HOUR, false);
    assert_eq!(node.find(reading), Correction::Pending(0));
    node.set(HOUR, false);
    assert_eq!(node.find(reading), Correction::Pending(4 * HOUR));
    node.read_centre(1, 0, false);
    assert_eq!(node.find(reading), Correction::Shift(3 * HOUR));
    assert_eq!(node.find((ClockTag::NONE, reading.1)), Correction::None);
}

#[test]
fn two_centres_that_disagree_move_nothing_and_mark() {
    let mut node = Node::new(0, 1);
    node.read_centre(1, 0, false);
    node.read_centre(2, HOUR, false);
    let reading = node.run();
    assert_eq!(node.find(reading), Correction::Pending(0));
}

#[test]
fn a_centre_whose_clock_jumps_moves_nothing_and_marks_until_it_returns() {
    for jump_ms in [-3 * HOUR, 3 * HOUR] {
        let mut node = Node::new(0, 1);
        node.read_centre(1, 0, false);
        node.run();
        node.read_centre(1, jump_ms, false);
        let during = node.run();
        assert_eq!(node.find(during), Correction::Pending(0));
        node.read_centre(1, 0, false);
        let after = node.run();
        assert_eq!(node.find(after), Correction::None);
    }
}

#[test]
fn a_survivor_corrects_the_period_of_a_dead_node_and_tells_it_later() {
    let mut dead = Node::new(HOUR, 1);
    let mut survivor = Node::new(HOUR, 77_000);
    let reading = dead.run();
    survivor.run();
    survivor.timeline.merge(&dead.timeline);
    survivor.set(0, true);
    assert_eq!(survivor.find(reading), Correction::Shift(-HOUR));
    dead.timeline.handle_start(2, dead.now(), 500);
    assert!(dead.find(reading).is_marked());
    dead.timeline.merge(&survivor.timeline);
    assert_eq!(dead.find(reading), Correction::Shift(-HOUR));
}

#[test]
fn a_paused_node_does_not_move_what_another_has_stamped() {
    let mut running = Node::new(0, 1);
    let mut paused = Node::new(0, 77_000);
    running.set(0, true);
    running.timeline.open_period();
    paused.timeline.merge(&running.timeline);
    let reading = running.run();
    paused.set(2 * HOUR, true);
    paused.run();
    assert_eq!(paused.find(reading), Correction::None);
}

#[test]
fn a_clock_that_keeps_stepping_uses_bounded_space() {
    let mut node = Node::new(0, 1);
    node.set(0, true);
    let first = node.run();
    for step in (1..).take(PERIODS_MAX + 10) {
        node.set(
            step * HOUR,
            step <= i64::try_from(CONFIRMATIONS_MAX).unwrap(),
        );
        node.timeline.open_period();
    }
    assert_eq!(node.timeline.table.periods.len(), PERIODS_MAX);
    assert_eq!(node.find(first), Correction::Unverified);
}

#[test]
fn only_an_authenticated_time_is_kept_and_after_a_boot_it_is_a_lower_bound() {
    let mut node = Node::new(-240 * HOUR, 1);
    let verified_at = |node: &Node, chain_start_ms| {
        let time = node.timeline.certificate_time();
        time.for_chain(node.now().wall_ms, node.boot_ms, chain_start_ms) - START
    };
    node.read_centre(1, 0, true);
    node.read_centre(2, HOUR, false);
    assert_eq!(verified_at(&node, START + 9000 * HOUR), 0);
    node.run();
    node.boot_ms = 0;
    node.timeline.handle_start(2, node.now(), 500);
    assert_eq!(verified_at(&node, START + 9000 * HOUR), 9000 * HOUR);
    assert_eq!(verified_at(&node, START), 2 * HOUR);
    node.set(HOUR, true);
    assert_eq!(verified_at(&node, START + 9000 * HOUR), HOUR);
}

#[test]
fn the_true_time_follows_the_latest_reading_of_any_node_until_the_next_boot() {
    let mut node = Node::new(50_000, 1);
    let mut peer = Node::new(50_000, 100);
    assert_eq!(node.timeline.true_time_ms(), None);
    node.read_centre(1, 9000, false);
    node.read_centre(1, 0, false);
    assert_eq!(node.timeline.true_time_ms(), Some(START));
    peer.timeline.merge(&node.timeline);
    assert_eq!(peer.timeline.true_time_ms(), Some(START));
    peer.timeline.handle_start(2, peer.now(), 500);
    assert_eq!(peer.timeline.true_time_ms(), None);
}
