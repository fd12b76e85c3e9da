//! Stories of a gateway's clock, checked by the true time of each reading.

use super::{BootSample, ClockTag, Correction, Corrections, Standing, Timeline};
use crate::random::Random;

const START: i64 = 1_800_000_000_000;
const HOUR: i64 = 3_600_000;
const YEAR: i64 = 8760 * HOUR;

#[derive(Clone, Copy)]
struct Reading {
    tag: ClockTag,
    stored_ms: i64,
    true_ms: i64,
}

struct Gateway {
    timeline: Timeline,
    boot_id: u128,
    boot_ms: i64,
    true_ms: i64,
    error_ms: i64,
    standing: Standing,
}

impl Gateway {
    fn new(error_ms: i64, first_id: u64) -> Self {
        Self::with_standing(error_ms, first_id, Standing::Agreed)
    }

    fn with_standing(error_ms: i64, first_id: u64, standing: Standing) -> Self {
        let boot_ms = i64::try_from(first_id % 100_000).unwrap();
        let now = BootSample {
            boot_ms,
            wall_ms: START + error_ms,
            standing,
        };
        Self {
            timeline: Timeline::new(1, now, first_id),
            standing,
            boot_id: 1,
            boot_ms,
            true_ms: START,
            error_ms,
        }
    }

    fn now(&self) -> BootSample {
        BootSample {
            boot_ms: self.boot_ms,
            wall_ms: self.true_ms + self.error_ms,
            standing: self.standing,
        }
    }

    /// Runs for an hour, and takes a reading in the middle of it.
    fn run(&mut self) -> Reading {
        self.boot_ms += HOUR;
        self.true_ms += HOUR;
        self.timeline.handle_sample(self.now());
        let true_ms = self.true_ms - 1_800_000;
        Reading {
            tag: self.timeline.open_period(),
            stored_ms: true_ms + self.error_ms,
            true_ms,
        }
    }

    fn step(&mut self, error_ms: i64) {
        self.error_ms = error_ms;
        self.timeline.handle_sample(self.now());
    }

    fn change_to(&mut self, error_ms: i64, standing: Standing) {
        self.standing = standing;
        self.step(error_ms);
    }

    fn reboot(&mut self, off_ms: i64, error_ms: i64) {
        (self.boot_id, self.boot_ms, self.error_ms) = (self.boot_id + 1, 1000, error_ms);
        self.true_ms += off_ms;
        self.timeline.handle_start(self.boot_id, self.now());
    }

    fn find(&self, reading: Reading) -> Correction {
        (self.timeline.corrections()).find(reading.tag, reading.stored_ms)
    }

    fn is_right(&self, reading: Reading) -> bool {
        let correction = self.find(reading);
        correction != Correction::Unverified
            && correction.apply(reading.stored_ms) == reading.true_ms
    }
}

#[test]
fn after_any_steps_and_restarts_a_set_clock_gives_every_reading_its_true_time() {
    let errors = [-START, -240 * HOUR, -HOUR, -600_000, 0, HOUR, 10 * YEAR];
    for seed in test_seeds::shifted(0..200) {
        let mut random = Random::new(seed);
        let mut draw = |count| usize::try_from(random.below(count)).unwrap();
        let (mut gateway, mut readings) = (Gateway::new(errors[draw(7)], seed), Vec::new());
        for _ in 0..20 {
            readings.push(gateway.run());
            gateway.error_ms = errors[draw(7)];
            match draw(2) {
                0 => gateway.timeline.handle_start(1, gateway.now()),
                _ => gateway.step(gateway.error_ms),
            }
        }
        gateway.step(0);
        for has_rebooted in [false, true] {
            if has_rebooted {
                gateway.reboot(HOUR, -2 * HOUR);
                gateway.step(0);
            }
            let corrections = gateway.timeline.corrections();
            for reading in &readings {
                assert!(gateway.is_right(*reading), "seed {seed}");
                assert!(corrections.lowest_stored_ms(reading.true_ms) <= reading.stored_ms);
                let of_producer = corrections.find(ClockTag::NONE, reading.stored_ms);
                assert_eq!(of_producer, Correction::None);
            }
        }
    }
}

#[test]
fn a_jump_of_ten_years_moves_no_earlier_reading() {
    for jump_ms in [10 * YEAR, -10 * YEAR] {
        let mut gateway = Gateway::new(0, 1);
        let before = gateway.run();
        gateway.step(jump_ms);
        let during = gateway.run();
        assert_eq!(gateway.find(before), Correction::None);
        assert_ne!(gateway.find(during), Correction::None);
        gateway.step(0);
        assert!(gateway.is_right(before) && gateway.is_right(during));
    }
}

#[test]
fn boots_before_a_correction_are_unverified_unless_their_clock_was_checked() {
    let mut gateway = Gateway::new(0, 1);
    gateway.timeline.handle_synchronized();
    let checked = gateway.run();
    gateway.reboot(3 * HOUR, -3 * HOUR);
    let unchecked = gateway.run();
    gateway.reboot(3 * HOUR, -6 * HOUR);
    let last = gateway.run();
    assert_eq!(gateway.timeline.corrections(), Corrections::NONE);
    gateway.step(0);
    assert!(gateway.is_right(checked) && gateway.is_right(last));
    assert_eq!(gateway.find(unchecked), Correction::Unverified);
    gateway.reboot(HOUR, 0);
    assert_eq!(gateway.find(unchecked), Correction::Unverified);
}

#[test]
fn the_centre_corrects_a_free_running_clock_and_not_a_synchronized_one() {
    let mut gateway = Gateway::new(-240 * HOUR, 1);
    let slow = gateway.run();
    gateway.timeline.handle_centre_time(gateway.true_ms, false);
    assert!(gateway.is_right(slow));
    let status = gateway.timeline.status(false);
    assert_eq!(status.disagreement_ms(), Some(-240 * HOUR));

    let mut gateway = Gateway::new(0, 1);
    let right = gateway.run();
    (gateway.timeline).handle_centre_time(gateway.true_ms + HOUR, true);
    assert!(gateway.is_right(right));
    gateway.step(24 * HOUR);
    let ahead = gateway.run();
    gateway.timeline.handle_centre_time(gateway.true_ms, true);
    assert!(gateway.is_right(right) && gateway.is_right(ahead));
}

#[test]
fn a_node_corrects_what_another_has_stamped_and_learns_what_it_has_missed() {
    let (mut first, mut second) = (Gateway::new(HOUR, 1), Gateway::new(HOUR, 77_000));
    assert!(second.timeline.merge(&first.timeline));
    let (reading, _) = (first.run(), second.run());
    second.step(0);
    assert!(!first.timeline.merge(&second.timeline));
    second.run();
    assert!(second.is_right(reading));
    first.reboot(HOUR, 0);
    assert!(!first.is_right(reading));
    assert!(first.timeline.merge(&second.timeline));
    assert!(first.is_right(reading));
}

#[test]
fn a_clock_that_keeps_stepping_uses_bounded_space() {
    let mut gateway = Gateway::new(0, 1);
    for step in 1..1000 {
        gateway.step(step * HOUR);
    }
    assert_eq!(gateway.timeline.corrections().periods.len(), 96);
}

#[test]
fn disputed_readings_are_unverified_until_an_agreement_or_the_centre_corrects_them() {
    for has_centre in [false, true] {
        let mut node = Gateway::with_standing(-3 * HOUR, 1, Standing::Unknown);
        let mut readings = Vec::new();
        // The latest clock counts, so the time steps whenever its node starts or fails.
        for error_ms in [-START, -3 * HOUR, -3 * HOUR - 600_000, 10 * YEAR] {
            node.step(error_ms);
            readings.push(node.run());
            let is_marked = |reading: &Reading| node.find(*reading) == Correction::Unverified;
            assert!(readings.iter().all(is_marked));
        }
        match has_centre {
            true => node.timeline.handle_centre_time(node.true_ms, false),
            false => node.change_to(0, Standing::Agreed),
        }
        readings.push(node.run());
        assert!(readings.iter().all(|reading| node.is_right(*reading)));
    }
}

#[test]
fn disputed_readings_of_an_earlier_boot_stay_unverified() {
    let mut node = Gateway::with_standing(-HOUR, 1, Standing::Unknown);
    let earlier = node.run();
    node.reboot(HOUR, -3 * HOUR);
    let later = node.run();
    node.change_to(0, Standing::Agreed);
    assert_eq!(node.find(earlier), Correction::Unverified);
    assert!(node.is_right(later));
}

#[test]
fn the_own_clock_of_a_node_that_rejoins_leaves_no_trace() {
    for boot_id in [1, 2] {
        let [with_wrong_clock, with_agreed_time] = [true, false].map(|is_wrong| {
            let mut node = Gateway::new(0, 1);
            node.run();
            if is_wrong {
                (node.error_ms, node.standing) = (720 * HOUR, Standing::Unknown);
            }
            node.timeline.handle_start(boot_id, node.now());
            assert!(!node.timeline.has_provisional_period());
            node.change_to(0, Standing::Agreed);
            let status = node.timeline.status(true);
            // A later check shows which boots count as unchecked.
            node.reboot(HOUR, 0);
            node.timeline.handle_synchronized();
            (status, node.timeline)
        });
        assert_eq!(with_wrong_clock, with_agreed_time);
    }
}

#[test]
fn an_unopposed_clock_counts_like_that_of_a_single_node() {
    let mut primary = Gateway::with_standing(0, 1, Standing::Assumed);
    let right = primary.run();
    assert!(primary.is_right(right));
    primary.step(10 * YEAR);
    assert!(primary.is_right(right));

    let mut primary = Gateway::with_standing(-3 * HOUR, 1, Standing::Assumed);
    let slow = primary.run();
    primary.change_to(-3 * HOUR, Standing::Unknown);
    assert_eq!(primary.find(slow), Correction::Unverified);
    primary.change_to(0, Standing::Assumed);
    assert!(primary.is_right(slow));
}

#[test]
fn a_provisional_reading_of_another_node_is_unverified_until_its_period_is_known() {
    let mut stamping = Gateway::with_standing(HOUR, 1, Standing::Unknown);
    let mut forwarding = Gateway::new(0, 77_000);
    let (reading, _) = (stamping.run(), forwarding.run());
    assert!(!forwarding.timeline.merge(&stamping.timeline));
    assert_eq!(forwarding.find(reading), Correction::Unverified);
    stamping.step(0);
    assert!(forwarding.timeline.merge(&stamping.timeline));
    assert!(forwarding.is_right(reading));
}

#[test]
fn a_node_that_follows_the_agreed_time_of_another_has_the_agreed_time() {
    let (mut running, mut rejoining) = (Gateway::new(-HOUR, 1), Gateway::new(-HOUR, 77_000));
    let (slow, _) = (running.run(), rejoining.run());
    running.step(0);
    rejoining.change_to(0, Standing::Unknown);
    assert!(rejoining.timeline.merge(&running.timeline));
    let right = rejoining.run();
    assert!(rejoining.is_right(slow) && rejoining.is_right(right));
}

#[test]
fn a_provisional_period_shifts_no_reading_with_the_agreed_time() {
    let (mut running, mut rejoining) = (Gateway::new(0, 1), Gateway::new(0, 77_000));
    assert!(rejoining.timeline.merge(&running.timeline));
    rejoining.change_to(600_000, Standing::Unknown);
    let (right, ahead) = (running.run(), rejoining.run());
    (rejoining.timeline).handle_centre_time(rejoining.true_ms, false);
    assert!(rejoining.is_right(ahead));
    assert_eq!(rejoining.find(right).apply(right.stored_ms), right.true_ms);
}

#[test]
fn periods_of_two_nodes_with_the_same_tag_and_different_errors_are_unverified() {
    let (mut first, mut second) = (Gateway::new(-600_000, 1), Gateway::new(600_000, 159));
    let (reading, other) = (first.run(), second.run());
    assert_eq!(reading.tag, other.tag);
    first.step(0);
    second.step(0);
    assert!(first.timeline.merge(&second.timeline));
    assert_eq!(first.find(reading), Correction::Unverified);
}
