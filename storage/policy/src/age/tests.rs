//! A seeded gateway with a wrong clock, checked against the true time.

use std::collections::VecDeque;

use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use storage_segments::planted::{Bug, assert_found};
use storage_segments::retention::{LogFacts, RetentionRules, WallClock, plan_retention};
use storage_segments::segment::ClosedSegment;
use storage_segments::testing::Random;

use super::{Ages, Arrivals, ClockHistory, Sample};
use crate::{LogKey, SegmentFacts};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const YEAR: i64 = 365 * DAY;
const BEGIN: i64 = 1_800_000_000_000;
const KEY: LogKey = LogKey {
    topic_id: [1; 16],
    partition: 0,
};

struct Gateway {
    seed: u64,
    random: Random,
    true_ms: i64,
    uptime_ms: i64,
    error_ms: i64,
    limit_ms: i64,
    ages: Ages,
    file: Vec<u8>,
    save_count: u32,
    /// The true time of each offset.
    arrived: Vec<i64>,
    segments: Vec<ClosedSegment>,
    /// The timestamp and the true time of each.
    sessions: VecDeque<(i64, i64)>,
    tombstones: VecDeque<(i64, i64)>,
}

impl Gateway {
    fn new(seed: u64, limit_ms: i64) -> Self {
        let ages = Ages::new(ClockHistory::new(Sample::new(0, BEGIN), [].into_iter()));
        Self {
            seed,
            random: Random::new(seed),
            true_ms: BEGIN,
            uptime_ms: 0,
            error_ms: 0,
            limit_ms,
            file: ages.encode(),
            ages,
            save_count: 0,
            arrived: Vec::new(),
            segments: Vec::new(),
            sessions: VecDeque::new(),
            tombstones: VecDeque::new(),
        }
    }

    fn pick(&mut self, choices: &[i64]) -> i64 {
        choices[self.random.below(choices.len())]
    }

    fn now(&self) -> Sample {
        Sample::new(self.uptime_ms, self.true_ms + self.error_ms)
    }

    fn save(&mut self) {
        self.file = self.ages.encode();
        self.save_count += 1;
        assert!(self.file.len() <= 4096, "the state is bounded");
    }

    fn set_clock(&mut self, error_ms: i64) {
        self.error_ms = error_ms;
        if self.ages.history.handle_sample(self.now()).is_some() {
            self.save();
        }
        self.expire();
    }

    /// After a clean stop or a power cut.
    fn reboot(&mut self, downtime_ms: i64, error_ms: i64) {
        if self.random.below(2) == 0 {
            self.save();
        }
        (self.uptime_ms, self.error_ms) = (0, error_ms);
        self.true_ms += downtime_ms;
        let mut flipped = self.file.clone();
        flipped[self.random.below(self.file.len())] ^= 1 << self.random.below(8);
        self.ages = Ages::decode([&self.file[..], &flipped].into_iter()).unwrap();
        self.ages.history.handle_start(self.now());
        self.expire();
        self.save();
    }

    fn run(&mut self, span_ms: i64) {
        let end_ms = self.true_ms + span_ms;
        while self.true_ms < end_ms {
            self.write();
            let step_ms = (end_ms - self.true_ms).min(HOUR);
            self.true_ms += step_ms;
            self.uptime_ms += step_ms;
            self.set_clock(self.error_ms);
            if self.ages.history.poll_save() {
                self.save();
            }
        }
    }

    /// A record is stamped by the gateway, by a correct producer, or far in the future.
    fn write(&mut self) {
        let wall_ms = self.ages.history.wall_ms();
        let timestamp = self.pick(&[wall_ms, wall_ms, self.true_ms, BEGIN + 40 * YEAR]);
        let offset = i64::try_from(self.arrived.len()).unwrap();
        self.arrived.push(self.true_ms);
        match self.segments.last_mut().filter(|_| offset % 2 == 1) {
            Some(last) => {
                last.next_offset += 1;
                last.max_timestamp = last.max_timestamp.max(Some(timestamp));
            }
            None => self.segments.push(ClosedSegment {
                base_offset: offset,
                next_offset: offset + 1,
                max_timestamp: Some(timestamp),
                size_bytes: 1,
                packed_bytes: 0,
            }),
        }
        self.sessions.push_back((wall_ms, self.true_ms));
        if self.ages.history.is_trusted() {
            self.tombstones.push_back((wall_ms, self.true_ms));
        }
    }

    fn assert_old(&self, what: &str, written_ms: i64) {
        let early_ms = self.limit_ms - (self.true_ms - written_ms);
        assert!(
            early_ms < 1000,
            "[early] seed {}: {what}, by {early_ms} ms",
            self.seed
        );
    }

    fn arrival(&self, offset: i64) -> i64 {
        self.arrived[usize::try_from(offset).unwrap()]
    }

    fn expire(&mut self) {
        self.expire_records();
        let history = &self.ages.history;
        let deadline_ms = history.deadline_clock_ms(self.limit_ms.unsigned_abs());
        for (stamp, written_ms) in std::mem::take(&mut self.tombstones) {
            match history.is_trusted() && stamp + self.limit_ms <= deadline_ms {
                true => self.assert_old("a tombstone", written_ms),
                false => self.tombstones.push_back((stamp, written_ms)),
            }
        }
        for _ in 0..self.sessions.len().min(16) {
            let (stamp, written_ms) = self.sessions.pop_front().unwrap();
            match history.age_ms(stamp) >= self.limit_ms {
                true => self.assert_old("a session", written_ms),
                false => self.sessions.push_back((stamp, written_ms)),
            }
        }
    }

    fn expire_records(&mut self) {
        let end = i64::try_from(self.arrived.len()).unwrap();
        let start = self.segments.first().map_or(end, |one| one.base_offset);
        let (history, arrivals) = (&self.ages.history, self.ages.logs.entry(KEY).or_default());
        arrivals.handle_offsets(history, start..end, self.limit_ms);
        let mut dated = SegmentFacts {
            closed: self.segments.clone(),
            active: None,
            buffered_bytes: 0,
            buffered_max_timestamp: None,
        };
        arrivals.date_segments(history, &mut dated, end, history.wall_ms());
        if let aged @ 1.. = arrivals.older_than(history, self.limit_ms) {
            self.assert_old("an object", self.arrival(aged - 1));
        }
        let facts = LogFacts {
            closed: &dated.closed,
            active_base_offset: end,
            active_size_bytes: 0,
            active: None,
            active_max_timestamp: None,
            log_start_offset: start,
            high_watermark: end,
            hold_from: None,
        };
        let rules = RetentionRules {
            delete: true,
            retention_ms: Some(self.limit_ms.unsigned_abs()),
            retention_bytes: None,
        };
        let clock = WallClock {
            now_ms: history.wall_ms(),
            is_synchronised: history.wall_ms() >= WALL_CLOCK_PLAUSIBLE_MS,
        };
        for _ in plan_retention(&facts, &rules, clock).remove {
            let segment = self.segments.remove(0);
            self.assert_old("a record", self.arrival(segment.next_offset - 1));
        }
    }

    /// Runs and reboots without a change of the clock's error.
    fn operate(&mut self) {
        for _ in 0..self.random.below(5) {
            let span_ms = self.pick(&[5000, 20 * MINUTE, 9 * HOUR, 2 * DAY]);
            self.run(span_ms);
            if let downtime_ms @ 1.. = self.pick(&[0, 0, 3000, 15 * HOUR, 3 * DAY, 20 * DAY]) {
                self.reboot(downtime_ms, self.error_ms);
            }
        }
    }

    fn change_error(&mut self, error_ms: i64) {
        match self.pick(&[0, 0, 3000, 15 * HOUR]) {
            0 => self.set_clock(error_ms),
            downtime_ms => self.reboot(downtime_ms, error_ms),
        }
    }

    fn oldest_record_ms(&self) -> i64 {
        let first = self.segments.first();
        first.map_or(0, |one| self.true_ms - self.arrival(one.next_offset - 1))
    }

    fn oldest_ms(&self, items: &VecDeque<(i64, i64)>) -> i64 {
        let ages = items
            .iter()
            .map(|(_, written_ms)| self.true_ms - written_ms);
        ages.max().unwrap_or(0)
    }
}

#[test]
fn a_wrong_clock_expires_nothing_early_and_blocks_nothing() {
    for seed in test_seeds::shifted(0..200) {
        let mut gateway = Gateway::new(seed, 0);
        gateway.limit_ms = gateway.pick(&[HOUR, DAY, 4 * DAY]);
        gateway.operate();
        let unset = -gateway.true_ms;
        let errors = [
            10 * YEAR,
            30 * DAY,
            2 * DAY,
            2 * HOUR,
            -2 * HOUR,
            -30 * DAY,
            unset,
        ];
        let error_ms = gateway.pick(&errors);
        gateway.change_error(error_ms);
        gateway.operate();
        if error_ms == unset || seed % 3 > 0 {
            gateway.change_error(0);
        }
        gateway.operate();
        let bound_ms = gateway.limit_ms + (gateway.limit_ms >> 2) + 4 * HOUR;
        gateway.run(bound_ms + DAY);
        assert!(
            gateway.oldest_record_ms() <= bound_ms,
            "[blocked] seed {seed}"
        );
        assert!(gateway.ages.history.is_trusted());
    }
}

#[test]
fn planted_bugs_are_found() {
    let test = a_wrong_clock_expires_nothing_early_and_blocks_nothing;
    assert_found(Bug::RecordClockJumpsAhead, "[early]", test);
    assert_found(Bug::LongestDowntimeCounts, "[early]", test);
    assert_found(Bug::ArrivalIgnored, "[blocked]", test);
}

#[test]
fn everything_expires_on_a_gateway_that_is_off_each_night() {
    let clocks_at_boot: [fn(i64) -> i64; 4] = [
        |_| 0,
        |_| -16 * HOUR,
        |true_ms| -true_ms,
        |true_ms| BEGIN - YEAR - true_ms,
    ];
    for (seed, error_at) in (0..).zip(clocks_at_boot) {
        let mut gateway = Gateway::new(seed, 7 * DAY);
        for day in 0..100 {
            gateway.run(8 * HOUR);
            assert!(gateway.oldest_record_ms() < 10 * DAY, "{seed} {day}");
            assert!(
                gateway.oldest_ms(&gateway.sessions) < 11 * DAY,
                "{seed} {day}"
            );
            assert!(
                gateway.oldest_ms(&gateway.tombstones) < 11 * DAY,
                "{seed} {day}"
            );
            gateway.reboot(16 * HOUR, error_at(gateway.true_ms + 16 * HOUR));
            gateway.set_clock(0);
            assert!(gateway.ages.history.is_trusted(), "{seed} {day}");
        }
    }
}

#[test]
fn records_expire_on_a_gateway_that_never_runs_until_a_periodic_save() {
    let mut gateway = Gateway::new(1, 5 * HOUR);
    for _ in 0..1000 {
        gateway.run(MINUTE);
        gateway.reboot(2 * MINUTE, 0);
        assert!(gateway.oldest_record_ms() < 7 * HOUR);
    }
}

#[test]
fn a_clock_that_keeps_jumping_expires_nothing_early_and_causes_few_writes() {
    let mut gateway = Gateway::new(2, 2 * HOUR);
    for _ in 0..2000 {
        let error_ms = gateway.pick(&[0, DAY, 3 * DAY, -30 * DAY, 10 * YEAR]);
        gateway.set_clock(error_ms);
        gateway.run(10_000);
    }
    assert!(gateway.oldest_record_ms() < 3 * HOUR);
    assert!(gateway.save_count < 120, "{}", gateway.save_count);
}

#[test]
fn a_jump_is_reported_until_it_is_undone_or_an_hour_has_passed() {
    let mut gateway = Gateway::new(3, DAY);
    for (error_ms, reported) in [(DAY, Some(DAY)), (0, None), (-YEAR, Some(-YEAR))] {
        gateway.set_clock(error_ms);
        assert_eq!(gateway.ages.history.distrusted_jump_ms(), reported);
    }
    for _ in 0..3 {
        assert!(!gateway.ages.history.is_trusted());
        gateway.run(20 * MINUTE);
        gateway.reboot(HOUR, -YEAR);
    }
    assert!(gateway.ages.history.is_trusted());
}

#[test]
fn one_night_counts_for_messages_only() {
    let mut gateway = Gateway::new(4, DAY);
    gateway.reboot(12 * HOUR, 0);
    assert_eq!(gateway.ages.history.likely_age_ms(BEGIN), 12 * HOUR);
    assert!(gateway.ages.history.age_ms(BEGIN) < 1000);
}

#[test]
fn a_missing_or_lost_history_does_not_believe_the_clock() {
    let now = Sample::new(0, BEGIN + 10 * YEAR);
    let upgraded = ClockHistory::new(now, [BEGIN - DAY, BEGIN, i64::MAX].into_iter());
    assert_eq!(upgraded.record_clock_ms(), BEGIN);
    assert!((DAY..DAY + 1000).contains(&upgraded.age_ms(BEGIN - DAY)));
    let lost = ClockHistory::after_loss(now);
    assert_eq!((lost.record_clock_ms(), lost.age_ms(BEGIN)), (0, 0));
    assert!(lost.deadline_clock_ms(1000) < BEGIN);
}

#[test]
fn offsets_that_are_assigned_again_are_new() {
    let mut history = ClockHistory::new(Sample::new(0, BEGIN), [].into_iter());
    let mut arrivals = Arrivals::default();
    arrivals.handle_offsets(&history, 0..100, DAY);
    history.handle_sample(Sample::new(DAY, BEGIN + DAY));
    arrivals.handle_offsets(&history, 0..60, DAY);
    arrivals.handle_offsets(&history, 0..100, DAY);
    assert_eq!(arrivals.older_than(&history, HOUR), 60);
}

#[test]
fn a_flipped_bit_or_a_short_write_yields_no_wrong_state() {
    let mut gateway = Gateway::new(5, DAY);
    gateway.run(5 * HOUR);
    let whole = &gateway.file[..];
    let expected = Ages::decode([whole].into_iter()).unwrap();
    let without_marks = Ages::new(expected.history.clone());
    assert_ne!(expected, without_marks);
    for bit in 0..whole.len() * 8 {
        let mut flipped = whole.to_vec();
        flipped[bit >> 3] ^= 1 << (bit & 7);
        for damaged in [&flipped[..], &whole[..bit >> 3]] {
            assert!(Ages::decode([damaged].into_iter()).is_none_or(|one| one == without_marks));
            for copies in [[whole, damaged], [damaged, whole]] {
                assert_eq!(Ages::decode(copies.into_iter()).unwrap(), expected);
            }
        }
    }
}
