//! Follows the wall clock of one node across jumps and restarts, and decides whether to trust it.

use kafka_lite::wall_clock::{CLOCK_SET_MS, WALL_CLOCK_PLAUSIBLE_MS, elapsed_ms};
use serde::{Deserialize, Serialize};

use super::downtime::{Downtime, Downtimes};
use super::limits::{
    BOOT_MS, DISTRUST_MS, DOWNTIME_MAX_MS, DRIFT_MAX_MS, JUMP_MIN_MS, READING_MAX_MS,
    RESTART_MAX_MS, SAVE_INTERVAL_MAX_MS, SAVE_INTERVAL_MIN_MS, URGENT_JUMPS_MAX,
};
use super::readings::Readings;

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    monotonic_ms: i64,
    wall_ms: i64,
}

impl Sample {
    /// From the time since the process started, and ms since 1970.
    pub fn new(monotonic_ms: i64, wall_ms: i64) -> Self {
        Self {
            monotonic_ms,
            wall_ms: wall_ms.clamp(0, READING_MAX_MS),
        }
    }

    /// By how much the wall clock has jumped since it had this [`ClockHistory::origin_ms`].
    pub fn jump_ms(self, origin_ms: i64) -> Option<i64> {
        let jump_ms = self.wall_ms - self.monotonic_ms - origin_ms;
        (jump_ms.unsigned_abs() >= JUMP_MIN_MS).then_some(jump_ms)
    }
}

/// What a node knows about its wall clock. All getters describe the latest sample.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockHistory {
    current: Readings,
    earlier: Vec<Readings>,
    downtimes: Downtimes,
    /// How far the record clock is behind the wall clock.
    lag_ms: i64,
    /// The sum of the jumps away from the last trusted clock; `None` if there never was one.
    error_ms: Option<i64>,
    /// For how much running time the clock has been set but not trusted.
    distrusted_ms: i64,
    #[serde(skip)]
    run: Run,
}

/// What ends with the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Run {
    monotonic_ms: i64,
    origin_ms: i64,
    /// A jump ahead may still be the downtime before this run.
    is_booting: bool,
    saved_at_ms: i64,
    /// Jumps since the last periodic save.
    jump_count: u32,
}

impl ClockHistory {
    /// Starts the history of a directory that has none. `timestamps` are the largest ones of its
    /// segments; the time since the latest is treated as downtime.
    pub fn new(now: Sample, timestamps: impl Iterator<Item = i64>) -> Self {
        let latest = timestamps.filter(|at| (0..=now.wall_ms).contains(at)).max();
        let mut history = Self::starting(latest.unwrap_or(now.wall_ms));
        if let Some(CLOCK_SET_MS..) = latest {
            history.current.low_ms = CLOCK_SET_MS;
            history.current.was_trusted = true;
        }
        history.handle_start(now);
        history.run.is_booting = false;
        history
    }

    /// Replaces a history that cannot be read. Everything stored counts as written now.
    pub fn after_loss(now: Sample) -> Self {
        let mut history = Self::new(now, std::iter::empty());
        history.lag_ms = now.wall_ms;
        history.earlier.push(Readings {
            high_ms: READING_MAX_MS,
            is_continuous: false,
            was_trusted: true,
            ..Readings::starting(0, history.running_ms())
        });
        history
    }

    fn starting(wall_ms: i64) -> Self {
        Self {
            current: Readings::starting(wall_ms, 0),
            earlier: Vec::new(),
            downtimes: Downtimes::default(),
            lag_ms: 0,
            error_ms: None,
            distrusted_ms: 0,
            run: Run::default(),
        }
    }

    /// Continues a stored history in a new process.
    pub fn handle_start(&mut self, now: Sample) {
        if self.is_trusted() {
            self.error_ms = self.error_ms.and(Some(0));
        }
        self.run = Run {
            monotonic_ms: now.monotonic_ms,
            origin_ms: now.wall_ms - now.monotonic_ms,
            is_booting: true,
            ..Run::default()
        };
        let gap_ms = now.wall_ms - self.wall_ms();
        let is_restart = (0..=RESTART_MAX_MS).contains(&gap_ms);
        // Runs never share a running time, so that each downtime lies strictly between two.
        let start_ms = self.running_ms() + if is_restart { gap_ms.max(1) } else { 1 };
        self.downtimes.handle_start(start_ms);
        if !is_restart {
            self.jump(gap_ms, now.wall_ms);
        }
        (self.current.high_ms, self.current.end_ms) = (now.wall_ms, start_ms);
        self.update_trust();
    }

    /// Advances to `now`. Returns the size of a jump that should be saved at once.
    pub fn handle_sample(&mut self, now: Sample) -> Option<i64> {
        let passed_ms = now.monotonic_ms - self.run.monotonic_ms;
        debug_assert!(passed_ms >= 0, "the monotonic clock went back");
        let jump_ms = now.jump_ms(self.run.origin_ms);
        self.run.monotonic_ms = now.monotonic_ms;
        self.current.end_ms += passed_ms;
        self.current.high_ms = now.wall_ms - jump_ms.unwrap_or(0);
        if self.distrusted_jump_ms().is_some() {
            self.distrusted_ms += passed_ms;
        }
        self.update_trust();

        let jump_ms = jump_ms?;
        // Records that are stamped from now on would look old to the stored record clock.
        let is_record_clock_stale = self.lag_ms + jump_ms < -RESTART_MAX_MS;
        self.run.origin_ms += jump_ms;
        self.run.jump_count = self.run.jump_count.saturating_add(1);
        self.jump(jump_ms, now.wall_ms);
        self.update_trust();
        (is_record_clock_stale || self.run.jump_count <= URGENT_JUMPS_MAX).then_some(jump_ms)
    }

    fn jump(&mut self, jump_ms: i64, wall_ms: i64) {
        self.current.add_to(&mut self.earlier);
        self.current = Readings::starting(wall_ms, self.running_ms());
        self.downtimes.handle_jump(jump_ms, self.run.is_booting);
        if !planted!(RecordClockJumpsAhead) {
            self.lag_ms = (self.lag_ms + jump_ms).max(0);
        }
        self.error_ms = self.error_ms.map(|error_ms| error_ms + jump_ms);
    }

    fn update_trust(&mut self) {
        if self.wall_ms() < WALL_CLOCK_PLAUSIBLE_MS {
            return;
        }
        let error_ms = self.error_ms.get_or_insert(0);
        if self.distrusted_ms >= DISTRUST_MS {
            *error_ms = 0;
        }
        let ahead_max_ms = match self.run.is_booting {
            true => DOWNTIME_MAX_MS,
            false => DRIFT_MAX_MS,
        };
        if (-DRIFT_MAX_MS..=ahead_max_ms).contains(error_ms) {
            (self.current.was_trusted, self.distrusted_ms) = (true, 0);
            self.run.is_booting &= self.run.monotonic_ms < BOOT_MS;
            if !self.run.is_booting {
                *error_ms = 0;
            }
        }
    }

    /// Whether a periodic save is due; true once for each.
    pub fn poll_save(&mut self) -> bool {
        let run = &mut self.run;
        let interval_ms = (run.saved_at_ms).clamp(SAVE_INTERVAL_MIN_MS, SAVE_INTERVAL_MAX_MS);
        let is_due = run.monotonic_ms >= run.saved_at_ms + interval_ms;
        if is_due {
            (run.saved_at_ms, run.jump_count) = (run.monotonic_ms, 0);
        }
        is_due
    }

    /// The wall clock, ms since 1970.
    pub const fn wall_ms(&self) -> i64 {
        self.current.high_ms
    }

    /// The wall clock minus the monotonic clock; constant between jumps.
    pub const fn origin_ms(&self) -> i64 {
        self.run.origin_ms
    }

    /// The reading after the last jump. The age of a later timestamp is a plain difference.
    pub const fn continuous_since_ms(&self) -> i64 {
        self.current.low_ms
    }

    /// The *record clock*, by which the timestamps of records expire. It follows the wall clock
    /// back, but never jumps ahead.
    pub const fn record_clock_ms(&self) -> i64 {
        self.wall_ms() - self.lag_ms
    }

    /// Whether the clock is set, and has not jumped recently.
    pub const fn is_trusted(&self) -> bool {
        self.current.was_trusted
    }

    /// While the clock is set but not trusted: how far it is ahead of the last trusted one.
    pub fn distrusted_jump_ms(&self) -> Option<i64> {
        let is_set = self.wall_ms() >= WALL_CLOCK_PLAUSIBLE_MS;
        self.error_ms.filter(|_| is_set && !self.is_trusted())
    }

    /// The least age of something that this node has stamped.
    pub fn age_ms(&self, timestamp_ms: i64) -> i64 {
        self.age_with(timestamp_ms, Downtime::certain_ms)
    }

    /// As [`Self::age_ms`], with all plausible downtime.
    pub fn likely_age_ms(&self, timestamp_ms: i64) -> i64 {
        self.age_with(timestamp_ms, Downtime::likely_ms)
    }

    fn age_with(&self, timestamp_ms: i64, downtime_ms: fn(Downtime) -> i64) -> i64 {
        let running_at = |range: &Readings| range.running_ms_at(timestamp_ms);
        let containing = self.ranges().filter(|one| one.may_contain(timestamp_ms));
        let above = self.ranges().filter(|one| one.low_ms > timestamp_ms);
        let shown_at = containing.map(running_at).max();
        // A time that the clock has never shown counts from when the clock first passed it.
        let since = shown_at.or_else(|| above.map(running_at).min());
        let by_history = since.map_or(0, |at| {
            self.running_ms() - at + downtime_ms(self.downtimes.since(at))
        });
        let age_ms = by_history.max(elapsed_ms(timestamp_ms, self.record_clock_ms()).unwrap_or(0));
        match self.wall_ms().saturating_sub(timestamp_ms) {
            by_wall @ 0.. => age_ms.min(by_wall),
            _ => age_ms,
        }
    }

    /// The time up to which deadlines have passed that a trusted clock has set `span_ms` ahead.
    pub fn deadline_clock_ms(&self, span_ms: u64) -> i64 {
        let span_ms = i64::try_from(span_ms).map_or(READING_MAX_MS, |ms| ms.min(READING_MAX_MS));
        let trusted = self.ranges().filter(|one| one.was_trusted);
        let pending = trusted.filter_map(|range| {
            let left_ms = span_ms - self.elapsed_since(range.end_ms);
            (left_ms > 0).then(|| range.lowest_within(left_ms) + span_ms - 1)
        });
        pending.fold(self.wall_ms(), i64::min)
    }

    pub(super) const fn running_ms(&self) -> i64 {
        self.current.end_ms
    }

    /// The least time that has passed since a running time.
    pub(super) fn elapsed_since(&self, running_ms: i64) -> i64 {
        self.running_ms() - running_ms + self.downtimes.since(running_ms).certain_ms()
    }

    fn ranges(&self) -> impl Iterator<Item = &Readings> {
        self.earlier.iter().chain([&self.current])
    }
}
