//! One period of a node's wall clock, and the errors of the times that it has shown.

use std::mem::discriminant;

use kafka_lite::wall_clock::{ClockTag, Correction, PeriodCorrection, STEP_MIN_MS};
use serde::{Deserialize, Serialize};

use crate::Sample;
use crate::evidence::{Evidence, Stretch};
use crate::limits::{EXTRAPOLATION_MAX_MS, LEASE_MS};

/// What the corrections of a period rest on, the weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Basis {
    /// At most a step of the clock.
    Unconfirmed,
    /// The confirmations of another node, whose boot clock may have been paused meanwhile.
    OtherNode,
    /// The confirmations of the node that began the period.
    Owner,
}

/// The correction from one stored time up to the next part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) low_ms: i64,
    pub(crate) correction: Correction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Period {
    pub(crate) id: u64,
    pub(crate) tag: ClockTag,
    /// A Lamport timestamp of the owner's last change; 0 for a period of release 0.4.0.
    pub(crate) version: u64,
    /// The times that the clock has shown, with a margin of [`STEP_MIN_MS`] on each side.
    pub(crate) low_ms: i64,
    pub(crate) high_ms: i64,
    /// Against this node's boot clock; `None` if nothing relates the period to this boot.
    pub(crate) origin_ms: Option<i64>,
    pub(crate) basis: Basis,
    pub(crate) parts: Vec<Part>,
    /// This node has begun it in this boot.
    pub(crate) is_own: bool,
    /// None of its records waits for a mirror or a bridge.
    pub(crate) is_delivered: bool,
    /// It has taken its tag from delivered periods with the same times.
    pub(crate) reuses_tag: bool,
}

impl Period {
    /// A period about which nothing is known.
    pub(crate) fn new(id: u64, tag: ClockTag, low_ms: i64, high_ms: i64) -> Self {
        Self {
            id,
            tag,
            version: 0,
            low_ms,
            high_ms,
            origin_ms: None,
            basis: Basis::Unconfirmed,
            parts: vec![Part {
                low_ms: i64::MIN,
                correction: Correction::Unverified,
            }],
            is_own: false,
            is_delivered: false,
            reuses_tag: false,
        }
    }

    pub(crate) const fn overlaps(&self, other: &Self) -> bool {
        self.low_ms <= other.high_ms && other.low_ms <= self.high_ms
    }

    /// Applies this node's evidence, unless the period has better. Returns whether it has changed.
    pub(crate) fn judge(&mut self, evidence: &Evidence, now: Sample) -> bool {
        let basis = match (evidence.is_empty(), self.is_own) {
            (true, _) => Basis::Unconfirmed,
            (false, false) => Basis::OtherNode,
            (false, true) => Basis::Owner,
        };
        let Some(origin_ms) = self.origin_ms.filter(|_| basis >= self.basis) else {
            return false;
        };
        let first_ms = self
            .low_ms
            .saturating_add_unsigned(STEP_MIN_MS)
            .saturating_sub(origin_ms);
        let last_ms = self
            .high_ms
            .saturating_sub_unsigned(STEP_MIN_MS)
            .saturating_sub(origin_ms);
        let mut stretch = Stretch {
            origin_ms,
            boot_ms: first_ms..=last_ms.min(now.boot_ms),
        };
        let mut parts: Vec<Part> = Vec::with_capacity(1);
        // The origin of another node's period was measured at its end, and drifts before that.
        let related_ms = last_ms
            .saturating_sub_unsigned(EXTRAPOLATION_MAX_MS)
            .saturating_sub(LEASE_MS);
        if basis == Basis::OtherNode && self.version > 0 && first_ms < related_ms {
            stretch.boot_ms = related_ms..=*stretch.boot_ms.end();
            parts.push(Part {
                low_ms: self.low_ms,
                correction: Correction::Unverified,
            });
        }
        for boot_ms in evidence.boundaries(&stretch) {
            let correction = evidence.judge(&stretch, boot_ms, now);
            let low_ms = match parts.last() {
                None => self.low_ms,
                Some(last) if is_alike(last.correction, correction) => continue,
                Some(_) => origin_ms.saturating_add(boot_ms),
            };
            parts.push(Part { low_ms, correction });
        }
        let has_changed = parts != self.parts || basis != self.basis;
        self.parts = parts;
        self.basis = basis;
        has_changed
    }

    /// Takes what another node knows better about the same period.
    pub(crate) fn merge(&mut self, other: Self) {
        if self.is_own {
            return;
        }
        let has_grown = other.version >= self.version && other.high_ms > self.high_ms;
        let is_better = (other.basis, other.version) > (self.basis, self.version);
        // A verdict holds only for the times that were judged.
        let is_complete = other.high_ms >= self.high_ms || other.version > self.version;
        if has_grown || (is_better && is_complete) {
            self.parts = other.parts;
            self.basis = other.basis;
        }
        // Two boot clocks drift apart, so a period that goes on is related to this one anew.
        if has_grown || self.origin_ms.is_none() {
            self.origin_ms = other.origin_ms.or(self.origin_ms);
        }
        if other.version > self.version {
            self.version = other.version;
            self.high_ms = other.high_ms;
            self.is_delivered = other.is_delivered;
        } else if other.version == self.version {
            self.high_ms = self.high_ms.max(other.high_ms);
            self.is_delivered |= other.is_delivered;
        }
    }

    /// One entry for each part.
    pub(crate) fn corrections(&self) -> impl Iterator<Item = PeriodCorrection> {
        let ends = self
            .parts
            .iter()
            .skip(1)
            .map(|next| next.low_ms.saturating_sub(1));
        self.parts
            .iter()
            .zip(ends.chain([self.high_ms]))
            .map(|(part, high_ms)| {
                let correction = match (part.correction, self.origin_ms) {
                    (Correction::Pending(shift_ms), None) => Correction::Estimate(shift_ms),
                    (correction, _) => correction,
                };
                PeriodCorrection {
                    tag: self.tag,
                    stored_ms: part.low_ms.max(self.low_ms)..=high_ms,
                    correction,
                }
            })
    }
}

fn is_alike(first: Correction, second: Correction) -> bool {
    discriminant(&first) == discriminant(&second)
        && first.apply(0).abs_diff(second.apply(0)) < STEP_MIN_MS
}
