//! The periods between the steps of a wall clock, and which of them had the true time.
//!
//! The *boot clock* counts from the start of the machine and is never set. A period's *origin* is
//! its wall clock minus the boot clock, so within one boot the error of a period is the distance
//! of its origin from the true one. Nothing measures the time between two boots.
//!
//! A period is *provisional* if the cluster had not agreed on its time. Such a period begins only
//! with its first timestamp, so the own clock of a node that merely rejoins leaves no trace.
//!
//! Invariants        1. a step never changes the times of an earlier boot.
//!                   2. a clock that returns to an origin continues that period.
//!                   3. the state is bounded; the records of a dropped period are not corrected.
//!                   4. a time of [`Standing::Unknown`] corrects nothing, and checks nothing.
//! Source            docs/internals/decisions/clocks.md. Layout: docs/formats/clock.md.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::corrections::{ClockTag, Correction, Corrections, PeriodCorrection};
use super::{CLOCK_SET_MS, WALL_CLOCK_PLAUSIBLE_MS};

/// A smaller move of the wall clock is no step. The nodes of a cluster may differ by almost this.
pub(super) const STEP_MIN_MS: u64 = 5000;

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

/// How far a node can rely on the site's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The cluster has agreed on it since the node started, or the node is no member of a cluster.
    Agreed,
    /// It is not agreed yet, but no clock contradicts it, or a time service keeps it. It counts
    /// like the clock of a single node.
    Assumed,
    /// The clocks differ, or too few of them have been compared.
    Unknown,
}

/// The boot clock and the wall clock at one moment.
#[derive(Clone, Copy, Debug)]
pub struct BootSample {
    /// Milliseconds since the machine started.
    pub boot_ms: i64,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
    /// The standing of `wall_ms`.
    pub standing: Standing,
}

impl BootSample {
    const fn origin_ms(self) -> i64 {
        self.wall_ms.saturating_sub(self.boot_ms)
    }
}

const fn is_near(first_ms: i64, second_ms: i64) -> bool {
    first_ms.abs_diff(second_ms) < STEP_MIN_MS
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
    standing: Standing,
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

    fn tag(&self) -> ClockTag {
        ClockTag::of_period(self.id, self.standing == Standing::Agreed)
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
    /// The tag for the batches that are stamped now; [`ClockTag::NONE`] if they need
    /// [`Timeline::open_period`] first.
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
    /// Oldest first; the last one is the node's present period, if that has begun.
    periods: Vec<Period>,
    next_id: u64,
    boot_id: u128,
    /// The boot clock at the latest sample.
    boot_ms: i64,
    /// The present origin.
    origin_ms: i64,
    /// The present standing.
    standing: Standing,
    /// The lowest reading of the wall clock with that origin and standing.
    low_ms: i64,
    /// The origins that just continue the last time whose standing was not unknown.
    continuing_ms: RangeInclusive<i64>,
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
            origin_ms: now.origin_ms(),
            standing: now.standing,
            low_ms: now.wall_ms,
            continuing_ms: i64::MIN..=i64::MAX,
            is_checked: false,
            centre: None,
        };
        timeline.change_to(now.origin_ms(), now.standing);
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
        self.continuing_ms = i64::MIN..=last_ms.saturating_sub(now.boot_ms);
        self.is_checked = false;
        self.change_to(now.origin_ms(), now.standing);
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

    /// Advances to `now`. Returns whether the clock has stepped or its standing has changed.
    pub fn handle_sample(&mut self, now: BootSample) -> bool {
        self.boot_ms = now.boot_ms;
        // An agreed time stays so until it steps, also across a restart of the process.
        let is_same_standing = [now.standing, Standing::Agreed].contains(&self.standing);
        if is_near(self.origin_ms, now.origin_ms()) && is_same_standing {
            return false;
        }
        self.change_to(now.origin_ms(), now.standing);
        true
    }

    fn change_to(&mut self, origin_ms: i64, standing: Standing) {
        let last_ms = self.wall_ms().saturating_add_unsigned(STEP_MIN_MS);
        for period in &mut self.periods {
            if (period.origin_ms()).is_some_and(|own_ms| is_near(own_ms, origin_ms)) {
                period.high_ms = OPEN;
            } else if period.high_ms == OPEN {
                period.high_ms = last_ms;
            }
        }
        (self.origin_ms, self.standing) = (origin_ms, standing);
        self.low_ms = self.wall_ms().saturating_sub_unsigned(STEP_MIN_MS);
        if standing == Standing::Agreed {
            self.open_period();
        }
        if standing != Standing::Unknown {
            self.is_checked |= !self.continuing_ms.contains(&origin_ms);
            self.continuing_ms = self.origin_ms.saturating_sub_unsigned(STEP_MIN_MS - 1)
                ..=self.origin_ms.saturating_add_unsigned(STEP_MIN_MS - 1);
        }
    }

    /// Begins or resumes the period of the present time, and returns its tag.
    pub fn open_period(&mut self) -> ClockTag {
        let resumed = (self.periods.iter()).rposition(|period| self.is_present(period));
        let period = match resumed {
            Some(index) => self.periods.remove(index),
            None => {
                self.next_id = self.next_id.wrapping_add(1);
                self.present_period()
            }
        };
        self.origin_ms = period.origin_ms().unwrap_or(self.origin_ms);
        self.periods.push(period);
        self.drop_oldest();
        period.tag()
    }

    /// The present time as a period with the latest id.
    const fn present_period(&self) -> Period {
        Period {
            id: self.next_id.wrapping_sub(1),
            low_ms: self.low_ms,
            high_ms: OPEN,
            state: State::ThisBoot(self.origin_ms),
            standing: self.standing,
        }
    }

    fn is_present(&self, period: &Period) -> bool {
        (period.standing, period.high_ms) == (self.standing, OPEN)
            && (period.origin_ms()).is_some_and(|origin_ms| is_near(origin_ms, self.origin_ms))
    }

    /// Whether this boot has a provisional period.
    #[must_use]
    pub fn has_provisional_period(&self) -> bool {
        (self.periods.iter())
            .any(|period| period.origin_ms().is_some() && period.standing != Standing::Agreed)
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
    /// Returns false, and adds nothing, if its clock shows another time. If that node has the
    /// agreed time, this one has it too.
    pub fn merge(&mut self, other: &Self) -> bool {
        if self.wall_ms().abs_diff(other.wall_ms()) >= STEP_MIN_MS {
            return false;
        }
        let offset_ms = self.origin_ms.saturating_sub(other.origin_ms);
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
        if other.standing == Standing::Agreed && self.standing != Standing::Agreed {
            self.change_to(self.origin_ms, Standing::Agreed);
        }
        true
    }

    const fn wall_ms(&self) -> i64 {
        self.origin_ms.saturating_add(self.boot_ms)
    }

    /// The origins of this boot in which the clock was set and may have been right, oldest first.
    fn set_origins(&self) -> impl DoubleEndedIterator<Item = i64> {
        let assumed = (self.standing == Standing::Assumed).then(|| self.present_period());
        (self.periods.iter().copied().chain(assumed))
            .filter(|period| period.is_set() && period.standing != Standing::Unknown)
            .filter_map(|period| period.origin_ms())
    }

    fn latest_origin_near(&self, origin_ms: i64) -> Option<i64> {
        (self.set_origins()).rfind(|own_ms| own_ms.abs_diff(origin_ms) <= CLOCK_TOLERANCE_MS)
    }

    fn believed_centre(&self) -> Option<Centre> {
        self.centre.filter(|centre| centre.is_believed)
    }

    /// The centre's origin, or else the latest plausible one. `None` while the clock was never set,
    /// or its standing is unknown.
    fn true_origin_ms(&self) -> Option<i64> {
        if let Some(Centre { origin_ms, .. }) = self.believed_centre() {
            return Some(self.latest_origin_near(origin_ms).unwrap_or(origin_ms));
        }
        if self.standing == Standing::Unknown {
            return None;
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
            (State::Unchecked, _) if self.is_checked => return Correction::Unverified,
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

    /// See [`ClockStatus::tag`].
    pub(super) fn tag(&self) -> ClockTag {
        let present = self.periods.last().filter(|last| self.is_present(last));
        present.map_or(ClockTag::NONE, Period::tag)
    }

    /// The present state. `is_synchronized` says that a time service keeps the clock.
    #[must_use]
    pub fn status(&self, is_synchronized: bool) -> ClockStatus {
        let (origin_ms, true_origin_ms) = (self.origin_ms, self.true_origin_ms());
        let mut origins = self.periods.iter().filter_map(Period::origin_ms);
        let is_steady = origins.all(|other_ms| other_ms.abs_diff(origin_ms) < STEP_MIN_MS);
        let correction = self.correction(&self.present_period(), true_origin_ms);
        let ahead_ms = |centre: Centre| origin_ms.saturating_sub(centre.origin_ms);
        ClockStatus {
            tag: self.tag(),
            corrections: self.corrections(),
            shift_ms: correction.apply(0),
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
                tag: period.tag(),
                stored_ms: period.low_ms..=period.high_ms,
                correction,
            });
        }
        // A provisional period that is not listed counts as unverified.
        let is_implied = |period: &PeriodCorrection| {
            period.correction == Correction::None && !period.tag.is_provisional()
        };
        match all.periods.iter().all(is_implied) {
            true => Corrections::NONE,
            false => all,
        }
    }
}
