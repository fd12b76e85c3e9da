//! The periods between the steps of a wall clock, and which of them had the true time.
//!
//! The *boot clock* counts from the start of the machine and is never set. A period's *origin* is
//! its wall clock minus the boot clock, so within one boot the error of a period is the distance
//! of its origin from the true one. Nothing measures the time between two boots.
//!
//! Invariants        1. a step never changes the times of an earlier boot.
//!                   2. a clock that returns to an origin continues that period.
//!                   3. the state is bounded; the records of a dropped period are not corrected.
//! Source            docs/internals/decisions/clocks.md. Layout: docs/formats/clock.md.

use serde::{Deserialize, Serialize};

use super::corrections::{ClockTag, Correction, Corrections, PeriodCorrection};
use super::{CLOCK_SET_MS, WALL_CLOCK_PLAUSIBLE_MS};

/// A smaller move of the wall clock is no step. The nodes of a cluster may differ by almost this.
const STEP_MIN_MS: u64 = 5000;

/// A clock is wrong if it differs by more from the centre's, whose responses take time to arrive.
pub const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// A step ahead by more than five years is more likely an error than a correction.
const STEP_AHEAD_MAX_MS: i64 = 5 * 365 * 86_400_000;

/// How long a clock may have run after the last save of the timeline: twice the longest interval.
const UNSAVED_MAX_MS: i64 = 2 * 3_600_000;

/// Periods that are kept; the oldest is dropped first.
const PERIODS_MAX: usize = 96;

/// The end of a period that has not ended.
const OPEN: i64 = i64::MAX;

/// The boot clock and the wall clock at one moment.
#[derive(Clone, Copy, Debug)]
pub struct BootSample {
    /// Milliseconds since the machine started.
    pub boot_ms: i64,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
}

impl BootSample {
    const fn origin_ms(self) -> i64 {
        self.wall_ms.saturating_sub(self.boot_ms)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum State {
    /// The period belongs to this boot and has this origin.
    ThisBoot(i64),
    /// Its boot has ended with this result.
    Settled(Correction),
    /// Its boot may have resumed from a saved time, and has ended without any check of the clock.
    Unchecked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    id: u64,
    low_ms: i64,
    high_ms: i64,
    state: State,
}

impl Period {
    const fn origin_ms(&self) -> Option<i64> {
        match self.state {
            State::ThisBoot(origin_ms) => Some(origin_ms),
            State::Settled(_) | State::Unchecked => None,
        }
    }

    const fn is_set(&self) -> bool {
        self.low_ms >= WALL_CLOCK_PLAUSIBLE_MS
    }
}

/// What the centre's clock has shown in this boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Centre {
    origin_ms: i64,
    /// False if it contradicts a clock that a time service has kept throughout the boot.
    is_believed: bool,
}

/// What follows from a [`Timeline`] until its next change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockStatus {
    /// The tag for the batches that are stamped now.
    pub tag: ClockTag,
    /// The errors of stored timestamps.
    pub corrections: Corrections,
    /// What must be added to the clock to get the true time, as far as that is known.
    pub shift_ms: i64,
    /// How far the clock is ahead of the centre's, if that is known; negative if it is behind.
    pub ahead_of_centre_ms: Option<i64>,
    /// No time service keeps the clock, or it has stepped in this boot.
    pub is_in_doubt: bool,
}

impl ClockStatus {
    /// [`Self::ahead_of_centre_ms`], if it is more than the tolerance.
    #[must_use]
    pub fn disagreement_ms(&self) -> Option<i64> {
        (self.ahead_of_centre_ms).filter(|ahead_ms| ahead_ms.unsigned_abs() > CLOCK_TOLERANCE_MS)
    }
}

/// The periods of a site's wall clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// Oldest first; the last one is the node's present period.
    periods: Vec<Period>,
    next_id: u64,
    boot_id: u128,
    /// The boot clock at the latest sample.
    boot_ms: i64,
    first_origin_ms: i64,
    /// The clock has shown in this boot that it does not just continue a saved time.
    is_checked: bool,
    centre: Option<Centre>,
}

impl Timeline {
    /// Starts a timeline. `first_id` must be random, so that the ids of all nodes differ.
    #[must_use]
    pub fn new(boot_id: u128, now: BootSample, first_id: u64) -> Self {
        let mut timeline = Self {
            periods: Vec::new(),
            next_id: first_id,
            boot_id,
            boot_ms: now.boot_ms,
            first_origin_ms: now.origin_ms(),
            is_checked: false,
            centre: None,
        };
        timeline.begin_period(now);
        timeline
    }

    /// Continues a stored timeline in a new process. A `boot_id` of 0 is unknown.
    pub fn handle_start(&mut self, boot_id: u128, now: BootSample) {
        if boot_id != 0 && boot_id == self.boot_id && now.boot_ms >= self.boot_ms {
            self.handle_sample(now);
            return;
        }
        let last_ms = self.wall_ms().saturating_add(UNSAVED_MAX_MS);
        self.end_boot(last_ms);
        (self.boot_id, self.boot_ms, self.centre) = (boot_id, now.boot_ms, None);
        (self.first_origin_ms, self.is_checked) = (now.origin_ms(), now.wall_ms > last_ms);
        self.begin_period(now);
    }

    fn end_boot(&mut self, last_ms: i64) {
        let (true_origin_ms, before) = (self.true_origin_ms(), self.clone());
        for period in &mut self.periods {
            let correction = before.correction(period, true_origin_ms);
            if before.is_checked || correction != Correction::None {
                period.state = State::Settled(correction);
            } else if period.origin_ms().is_some() {
                period.state = State::Unchecked;
            }
            if period.high_ms == OPEN {
                period.high_ms = last_ms;
            }
        }
    }

    /// Advances to `now`. Returns whether the clock has stepped.
    pub fn handle_sample(&mut self, now: BootSample) -> bool {
        self.boot_ms = now.boot_ms;
        let is_near = |origin_ms: i64| origin_ms.abs_diff(now.origin_ms()) < STEP_MIN_MS;
        if is_near(self.origin_ms()) {
            return false;
        }
        let last_ms = self.wall_ms().saturating_add_unsigned(STEP_MIN_MS);
        let mut resumed = None;
        for (index, period) in self.periods.iter_mut().enumerate() {
            if period.origin_ms().is_some_and(is_near) {
                (period.high_ms, resumed) = (OPEN, Some(index));
            } else if period.high_ms == OPEN {
                period.high_ms = last_ms;
            }
        }
        match resumed.map(|index| self.periods.remove(index)) {
            Some(period) => self.periods.push(period),
            None => self.begin_period(now),
        }
        self.is_checked = true;
        true
    }

    fn begin_period(&mut self, now: BootSample) {
        self.periods.push(Period {
            id: self.next_id,
            low_ms: now.wall_ms.saturating_sub_unsigned(STEP_MIN_MS),
            high_ms: OPEN,
            state: State::ThisBoot(now.origin_ms()),
        });
        self.next_id = self.next_id.wrapping_add(1);
        self.drop_oldest();
    }

    fn drop_oldest(&mut self) {
        let excess = self.periods.len().saturating_sub(PERIODS_MAX);
        self.periods.drain(..excess);
    }

    /// Notes that a time service keeps the clock.
    pub const fn handle_synchronized(&mut self) {
        self.is_checked = true;
    }

    /// Notes the centre's clock at the latest sample. `is_synchronized` says that a time service
    /// keeps the own clock. The centre then only chooses between the periods of this boot.
    pub fn handle_centre_time(&mut self, centre_ms: i64, is_synchronized: bool) {
        if !(WALL_CLOCK_PLAUSIBLE_MS..1 << 48).contains(&centre_ms) {
            return;
        }
        let measured_ms = centre_ms.saturating_sub(self.boot_ms);
        // The varying delay of responses must not move the corrected times back and forth.
        let known = self.centre.map(|centre| centre.origin_ms);
        let origin_ms = known.filter(|known_ms| known_ms.abs_diff(measured_ms) < STEP_MIN_MS);
        let origin_ms = origin_ms.unwrap_or(measured_ms);
        self.is_checked = true;
        self.centre = Some(Centre {
            origin_ms,
            is_believed: !is_synchronized || self.latest_origin_near(origin_ms).is_some(),
        });
    }

    /// Adds the periods of another node of the cluster, whose latest sample is as recent as ours.
    /// Returns false, and adds nothing, if its clock shows another time.
    pub fn merge(&mut self, other: &Self) -> bool {
        if self.wall_ms().abs_diff(other.wall_ms()) >= STEP_MIN_MS {
            return false;
        }
        let offset_ms = self.origin_ms().saturating_sub(other.origin_ms());
        for mut period in other.periods.iter().copied() {
            if let State::ThisBoot(origin_ms) = &mut period.state {
                *origin_ms = origin_ms.saturating_add(offset_ms);
            }
            match self.periods.iter_mut().find(|own| own.id == period.id) {
                // The other node has kept running while this one rebooted.
                Some(own) if own.origin_ms().is_none() && period.origin_ms().is_some() => {
                    *own = period;
                }
                Some(_) => {}
                None => {
                    let earlier = self.periods.iter();
                    let end = earlier.take_while(|own| own.origin_ms().is_none()).count();
                    self.periods.insert(end, period);
                }
            }
        }
        self.drop_oldest();
        true
    }

    fn origin_ms(&self) -> i64 {
        let present = self.periods.last();
        present.and_then(Period::origin_ms).unwrap_or(0)
    }

    fn wall_ms(&self) -> i64 {
        self.origin_ms().saturating_add(self.boot_ms)
    }

    /// The origins of this boot in which the clock was set, oldest first.
    fn set_origins(&self) -> impl DoubleEndedIterator<Item = i64> {
        let set = self.periods.iter().filter(|period| period.is_set());
        set.filter_map(Period::origin_ms)
    }

    fn latest_origin_near(&self, origin_ms: i64) -> Option<i64> {
        (self.set_origins()).rfind(|own_ms| own_ms.abs_diff(origin_ms) <= CLOCK_TOLERANCE_MS)
    }

    fn believed_centre(&self) -> Option<Centre> {
        self.centre.filter(|centre| centre.is_believed)
    }

    /// The centre's origin, or else the latest plausible one. `None` while the clock was never set.
    fn true_origin_ms(&self) -> Option<i64> {
        if let Some(Centre { origin_ms, .. }) = self.believed_centre() {
            return Some(self.latest_origin_near(origin_ms).unwrap_or(origin_ms));
        }
        let limit_ms = self.set_origins().min()?.saturating_add(STEP_AHEAD_MAX_MS);
        self.set_origins().rfind(|origin_ms| *origin_ms <= limit_ms)
    }

    fn correction(&self, period: &Period, true_origin_ms: Option<i64>) -> Correction {
        let (origin_ms, true_ms) = match (period.state, true_origin_ms) {
            (State::Settled(correction), _) => return correction,
            (State::ThisBoot(_), None) => return Correction::Unverified,
            (State::ThisBoot(origin_ms), Some(true_ms)) => (origin_ms, true_ms),
            // A right clock in this boot says nothing about the earlier ones, because a time
            // service may have corrected it before the process started.
            (State::Unchecked, Some(true_ms))
                if self.is_checked
                    || true_ms.abs_diff(self.first_origin_ms) > CLOCK_TOLERANCE_MS =>
            {
                return Correction::Unverified;
            }
            (State::Unchecked, _) => return Correction::None,
        };
        if origin_ms.abs_diff(true_ms) < STEP_MIN_MS {
            return Correction::None;
        }
        // After an implausible step ahead, either side of it may be the right one.
        let is_undecided = period.high_ms == OPEN && period.is_set();
        match is_undecided && self.believed_centre().is_none() {
            true => Correction::Unverified,
            false => Correction::Shift(true_ms.saturating_sub(origin_ms)),
        }
    }

    /// The tag for the batches that are stamped now.
    pub(super) fn tag(&self) -> ClockTag {
        let present = self.periods.last();
        present.map_or(ClockTag::UNKNOWN_PERIOD, |period| {
            ClockTag::of_period(period.id)
        })
    }

    /// The present state. `is_synchronized` says that a time service keeps the clock.
    #[must_use]
    pub fn status(&self, is_synchronized: bool) -> ClockStatus {
        let (origin_ms, true_origin_ms) = (self.origin_ms(), self.true_origin_ms());
        let mut origins = self.periods.iter().filter_map(Period::origin_ms);
        let is_steady = origins.all(|other_ms| other_ms.abs_diff(origin_ms) < STEP_MIN_MS);
        let shift_ms = |period: &Period| self.correction(period, true_origin_ms).apply(0);
        let ahead_ms = |centre: Centre| origin_ms.saturating_sub(centre.origin_ms);
        ClockStatus {
            tag: self.tag(),
            corrections: self.corrections(),
            shift_ms: self.periods.last().map_or(0, shift_ms),
            ahead_of_centre_ms: self.centre.map(ahead_ms),
            is_in_doubt: !(is_synchronized && is_steady),
        }
    }

    /// The errors of all periods.
    pub(super) fn corrections(&self) -> Corrections {
        let (true_origin_ms, mut all) = (self.true_origin_ms(), Corrections::NONE);
        for period in &self.periods {
            let correction = self.correction(period, true_origin_ms);
            if period.origin_ms().is_some() && period.low_ms < CLOCK_SET_MS {
                all.unset_shift_ms = correction.apply(0);
            }
            all.periods.push(PeriodCorrection {
                tag: ClockTag::of_period(period.id),
                stored_ms: period.low_ms..=period.high_ms,
                correction,
            });
        }
        let is_right = |period: &PeriodCorrection| period.correction == Correction::None;
        match all.periods.iter().all(is_right) {
            true => Corrections::NONE,
            false => all,
        }
    }
}
