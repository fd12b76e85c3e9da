//! The true time of what a wrong clock has stamped. No I/O, no clock.
//!
//! The *boot clock* counts from the start of the machine and is never set. The *origin* of a clock
//! is its reading minus the boot clock. A *period* of the wall clock has one origin, and ends with
//! a step. A *confirmation* shows the true origin, so it corrects the periods of its boot. Nothing
//! measures the time between two boots.
//!
//! Reading order     `evidence` has the rules, `period` applies them, `table` stores the results.
//! Invariants        1. a time that a time service has confirmed is never moved.
//!                   2. a time without a confirmation of its own boot is marked.
//!                   3. the state is bounded; the records of a dropped period are marked.
//! Source            docs/internals/decisions/clocks.md. Layout: docs/formats/clock.md.

#![forbid(unsafe_code)]

mod evidence;
mod legacy;
mod limits;
mod period;
mod table;
#[cfg(test)]
mod tests;

use kafka_lite::wall_clock::{
    CLOCK_SET_MS, CertificateTime, ClockStatus, ClockTag, Correction, Corrections, STEP_MIN_MS,
    WALL_CLOCK_PLAUSIBLE_MS,
};
use serde::{Deserialize, Serialize};

use crate::evidence::{Confirmation, Evidence, Source, Stretch};
pub use crate::legacy::LegacyTimeline;
use crate::limits::{
    LEASE_MS, RELAYED_AGE_MAX_MS, REVIEW_INTERVAL_MS, TIME_MAX_MS, UNSAVED_MAX_MS,
};
use crate::period::Period;
use crate::table::Table;

/// The clocks of a node at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// Milliseconds since the machine started.
    pub boot_ms: i64,
    /// The time that records get, ms since 1970. In a cluster it is the cluster time.
    pub wall_ms: i64,
    /// The machine's own wall clock, if a time service keeps it.
    pub synchronized_ms: Option<i64>,
}

impl Sample {
    const fn origin_ms(self) -> i64 {
        self.wall_ms.saturating_sub(self.boot_ms)
    }
}

/// What the clock of a mirror's centre shows now.
#[derive(Clone, Copy, Debug)]
pub struct CentreReading {
    /// Tells the centres of a site apart; the same on all nodes.
    pub centre_id: u32,
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// It has arrived over TLS.
    pub is_authenticated: bool,
}

/// The periods of a site's wall clock, and the evidence that one node has for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    table: Table,
    evidence: Evidence,
    /// The node's latest own confirmation. Only this is passed on, so that none circles.
    own_reading: Option<Confirmation>,
    boot_id: u128,
    /// The boot clock at the latest sample.
    boot_ms: i64,
    /// The present origin.
    origin_ms: i64,
    /// The boot clock at the latest step.
    stepped_at_ms: i64,
    /// The origin of the last authenticated centre's clock. After a boot it is a lower bound.
    authenticated_origin_ms: Option<i64>,
    has_time_service: bool,
    marked_count: u64,
    /// The origin that a time service has confirmed at the latest sample.
    #[serde(skip)]
    synchronized_origin_ms: Option<i64>,
    /// The latest confirmation of another node, with its exact origin.
    #[serde(skip)]
    relayed_reading: Option<Confirmation>,
    #[serde(skip)]
    next_review_ms: i64,
    #[serde(skip)]
    next_id: u64,
}

impl Timeline {
    /// Starts a timeline; see [`Self::handle_start`].
    #[must_use]
    pub fn new(boot_id: u128, now: Sample, first_id: u64) -> Self {
        let mut timeline = Self::default();
        timeline.handle_start(boot_id, now, first_id);
        timeline
    }

    /// Continues a stored timeline in a new process. A `boot_id` of 0 is unknown. `first_id` must
    /// be random, so that the ids of all periods differ.
    pub fn handle_start(&mut self, boot_id: u128, now: Sample, first_id: u64) {
        if boot_id == 0 || boot_id != self.boot_id || now.boot_ms < self.boot_ms {
            self.end_boot();
            self.boot_id = boot_id;
            self.origin_ms = now.origin_ms();
            self.stepped_at_ms = now.boot_ms;
        }
        self.next_id = first_id;
        self.synchronized_origin_ms = None;
        self.next_review_ms = i64::MIN;
        self.handle_sample(now);
    }

    fn end_boot(&mut self) {
        self.end_period_at(self.wall_ms().saturating_add(UNSAVED_MAX_MS));
        for period in &mut self.table.periods {
            period.origin_ms = None;
            period.is_own = false;
        }
        self.evidence = Evidence::default();
        self.own_reading = None;
        self.relayed_reading = None;
        self.authenticated_origin_ms = self
            .authenticated_origin_ms
            .map(|origin_ms| origin_ms.saturating_add(self.boot_ms));
    }

    /// Whether the wall clock has stepped since the latest sample.
    #[must_use]
    pub const fn has_stepped(&self, now: Sample) -> bool {
        self.origin_ms.abs_diff(now.origin_ms()) >= STEP_MIN_MS
    }

    /// Advances to `now`. Returns whether the status may have changed.
    pub fn handle_sample(&mut self, now: Sample) -> bool {
        self.boot_ms = now.boot_ms;
        let has_stepped = self.has_stepped(now);
        if has_stepped {
            self.end_period_at(self.wall_ms().saturating_add_unsigned(STEP_MIN_MS - 1));
            self.origin_ms = now.origin_ms();
            self.stepped_at_ms = now.boot_ms;
            // A clock that returns to an origin continues that period.
            self.origin_ms = self
                .present()
                .and_then(|period| period.origin_ms)
                .unwrap_or(self.origin_ms);
        }
        let has_service_changed = self.follow_time_service(now);
        let must_review = has_stepped || has_service_changed || now.boot_ms >= self.next_review_ms;
        if must_review {
            self.review();
        }
        must_review
    }

    fn follow_time_service(&mut self, now: Sample) -> bool {
        let origin_ms = now
            .synchronized_ms
            .and_then(|time_ms| self.origin_of(time_ms));
        let previous_ms = std::mem::replace(&mut self.synchronized_origin_ms, origin_ms);
        if let Some(previous_ms) = previous_ms {
            // Each step causes a sample, so the previous state has lasted until now.
            let until_ms = now.boot_ms.saturating_sub(1);
            self.evidence
                .add(Confirmation::at(Source::TimeService, until_ms, previous_ms));
        }
        let Some(origin_ms) = origin_ms else {
            return previous_ms.is_some();
        };
        self.has_time_service = true;
        let is_new = self.confirm(Source::TimeService, origin_ms);
        is_new || previous_ms.is_none()
    }

    /// The origin of a source that shows this time now, if the time is plausible.
    fn origin_of(&self, time_ms: i64) -> Option<i64> {
        let is_plausible = (WALL_CLOCK_PLAUSIBLE_MS..TIME_MAX_MS).contains(&time_ms);
        is_plausible.then(|| time_ms.saturating_sub(self.boot_ms))
    }

    fn confirm(&mut self, source: Source, origin_ms: i64) -> bool {
        let reading = Confirmation::at(source, self.boot_ms, origin_ms);
        if source == Source::TimeService || self.synchronized_origin_ms.is_none() {
            self.own_reading = Some(reading);
        }
        self.evidence.add(reading)
    }

    /// Notes a centre's clock at the latest sample.
    pub fn handle_centre_time(&mut self, reading: CentreReading) {
        let Some(origin_ms) = self.origin_of(reading.time_ms) else {
            return;
        };
        if reading.is_authenticated {
            self.authenticated_origin_ms = Some(origin_ms);
        }
        self.confirm(Source::Centre(reading.centre_id), origin_ms);
        self.review();
    }

    /// Notes that a time service is installed, although it may never have set the clock.
    pub const fn expect_time_service(&mut self) {
        self.has_time_service = true;
    }

    /// Begins the period of the present time unless it has begun, and returns its tag.
    pub fn open_period(&mut self) -> ClockTag {
        if let Some(present) = self.present() {
            return present.tag;
        }
        let low_ms = self
            .origin_ms
            .saturating_add(self.stepped_at_ms)
            .saturating_sub_unsigned(STEP_MIN_MS);
        let high_ms = self.wall_ms().saturating_add(LEASE_MS);
        let mut period = Period::new(self.next_id, ClockTag::NONE, low_ms, high_ms);
        period.origin_ms = Some(self.origin_ms);
        period.is_own = true;
        self.next_id = self.next_id.wrapping_add(1);
        let tag = self.table.begin(period);
        self.review();
        tag
    }

    /// While no time service keeps the wall clock: what it showed at its last step, or at the first
    /// sample of this boot.
    #[must_use]
    pub fn unsynchronized_since_ms(&self) -> Option<i64> {
        let since_ms = self.origin_ms.saturating_add(self.stepped_at_ms);
        self.synchronized_origin_ms.is_none().then_some(since_ms)
    }

    /// Whether this node has begun a period in this boot.
    #[must_use]
    pub fn has_own_period(&self) -> bool {
        self.table.periods.iter().any(|period| period.is_own)
    }

    /// Adds what another node of the cluster knows, whose latest sample is as recent as ours.
    pub fn merge(&mut self, other: &Self) {
        let ahead_ms = other.boot_ms.saturating_sub(self.boot_ms);
        self.table.merge(&other.table, ahead_ms);
        if let Some(reading) = other.own_reading
            && other.boot_ms.saturating_sub(reading.last_ms) <= RELAYED_AGE_MAX_MS
            && self.synchronized_origin_ms.is_none()
        {
            let boot_ms = reading.last_ms.saturating_sub(ahead_ms);
            let origin_ms = reading.origin_ms.saturating_add(ahead_ms);
            // A node that was paused since its reading finds the cluster time ahead, and knows it.
            let may_be_outdated =
                reading.last_ms < other.stepped_at_ms && other.present_correction().is_marked();
            if !may_be_outdated {
                let relayed = Confirmation::at(reading.source, boot_ms, origin_ms);
                self.evidence.add(relayed);
                if self
                    .relayed_reading
                    .is_none_or(|known| known.last_ms < boot_ms)
                {
                    self.relayed_reading = Some(relayed);
                }
            }
            if other.authenticated_origin_ms == Some(reading.origin_ms) {
                self.authenticated_origin_ms = self.authenticated_origin_ms.max(Some(origin_ms));
            }
        }
        self.review();
    }

    /// Whether [`Self::handle_delivered`] would free many tags.
    #[must_use]
    pub fn awaits_delivery(&self) -> bool {
        self.table.awaits_delivery()
    }

    /// No record of an earlier boot waits for a mirror or a bridge.
    pub fn handle_delivered(&mut self) {
        self.table.handle_delivered();
    }

    /// This node has forwarded so many more records with the mark.
    pub const fn count_marked(&mut self, count: u64) {
        self.marked_count = self.marked_count.saturating_add(count);
    }

    /// The records that this node has ever forwarded with the mark.
    #[must_use]
    pub const fn marked_count(&self) -> u64 {
        self.marked_count
    }

    /// The true time at the latest sample. Unlike a correction, it follows the latest reading
    /// exactly, however small the error of the wall clock is.
    #[must_use]
    pub fn true_time_ms(&self) -> Option<i64> {
        let origin_ms = self.synchronized_origin_ms.or_else(|| {
            let readings = self.own_reading.into_iter().chain(self.relayed_reading);
            let latest = readings.max_by_key(|reading| reading.last_ms)?;
            // A later step may have ended a pause of the machine.
            let is_current =
                latest.last_ms >= self.stepped_at_ms || !self.present_correction().is_marked();
            (is_current && latest.is_fresh_at(self.boot_ms)).then_some(latest.origin_ms)
        })?;
        Some(origin_ms.saturating_add(self.boot_ms))
    }

    /// What certificates are verified by, beside the system's clock.
    #[must_use]
    pub fn certificate_time(&self) -> CertificateTime {
        if self.synchronized_origin_ms.is_some() {
            return CertificateTime::SYSTEM;
        }
        let origin_ms = self.authenticated_origin_ms;
        CertificateTime {
            origin_ms,
            is_confirmed: origin_ms
                .is_some_and(|origin_ms| self.evidence.shows(origin_ms, self.boot_ms)),
        }
    }

    /// The present state.
    #[must_use]
    pub fn status(&self) -> ClockStatus {
        let correction = self.present_correction();
        let unset = (self.table.periods.iter())
            .filter(|period| period.origin_ms.is_some() && period.low_ms < CLOCK_SET_MS)
            .max_by_key(|period| (period.is_own, period.version, period.id))
            .and_then(|period| period.parts.last());
        let centre_origin_ms = self.evidence.centre_origin_ms();
        ClockStatus {
            tag: self.present().map_or(ClockTag::NONE, |period| period.tag),
            corrections: Corrections {
                periods: self.table.corrections(),
                unset_shift_ms: unset.map_or(0, |part| part.correction.apply(0)),
            },
            shift_ms: correction.apply(0),
            ahead_of_centre_ms: centre_origin_ms
                .map(|centre_ms| self.origin_ms.saturating_sub(centre_ms)),
            is_confirmed: !correction.is_marked(),
            running_since_ms: self.running_since_ms(),
            is_in_doubt: self.synchronized_origin_ms.is_none(),
            has_time_service: self.has_time_service,
        }
    }

    /// The start of the first period that is related to this boot, on this node or another.
    fn running_since_ms(&self) -> Option<i64> {
        let periods = self.table.periods.iter();
        let starts = periods.filter_map(|period| period.low_ms.checked_sub(period.origin_ms?));
        let start_ms = starts.min()?.saturating_add_unsigned(STEP_MIN_MS);
        Some(self.present()?.origin_ms?.saturating_add(start_ms))
    }

    const fn wall_ms(&self) -> i64 {
        self.origin_ms.saturating_add(self.boot_ms)
    }

    const fn now(&self) -> Sample {
        Sample {
            boot_ms: self.boot_ms,
            wall_ms: self.wall_ms(),
            synchronized_ms: None,
        }
    }

    fn present_index(&self) -> Option<usize> {
        let is_near = |origin_ms: i64| origin_ms.abs_diff(self.origin_ms) < STEP_MIN_MS;
        self.table
            .periods
            .iter()
            .position(|period| period.is_own && period.origin_ms.is_some_and(is_near))
    }

    fn present(&self) -> Option<&Period> {
        self.table.periods.get(self.present_index()?)
    }

    fn present_correction(&self) -> Correction {
        let stretch = Stretch {
            origin_ms: self.origin_ms,
            boot_ms: self.stepped_at_ms..=self.boot_ms,
        };
        self.evidence.judge(&stretch, self.boot_ms, self.now())
    }

    fn end_period_at(&mut self, high_ms: i64) {
        if let Some(present) = self
            .present_index()
            .and_then(|index| self.table.periods.get_mut(index))
        {
            self.table.version += 1;
            present.version = self.table.version;
            present.high_ms = high_ms;
        }
    }

    /// Judges the periods of this boot, and renews the lease of the present one.
    fn review(&mut self) {
        let now = self.now();
        self.next_review_ms = now.boot_ms.saturating_add(REVIEW_INTERVAL_MS);
        let renew_below_ms = now.wall_ms.saturating_add(LEASE_MS.div_euclid(2));
        if self
            .present()
            .is_some_and(|present| present.high_ms < renew_below_ms)
        {
            self.end_period_at(now.wall_ms.saturating_add(LEASE_MS));
        }
        for period in &mut self.table.periods {
            let has_changed = period.judge(&self.evidence, now);
            if has_changed && period.is_own {
                self.table.version += 1;
                period.version = self.table.version;
            }
        }
    }
}
