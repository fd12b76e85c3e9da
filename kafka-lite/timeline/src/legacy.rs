//! Reads the timeline that release 0.4.0 has stored (format 1.35).

use std::ops::RangeInclusive;

use kafka_lite::wall_clock::{ClockTag, Correction};
use serde::{Deserialize, Serialize};

use crate::Timeline;
use crate::evidence::{Confirmation, Evidence, Source};
use crate::limits::LEASE_MS;
use crate::period::{Basis, Part, Period};

/// The tags of periods with the standing [`Standing::Agreed`].
const AGREED_TAGS: RangeInclusive<u8> = 1..=158;

/// The tags of the other periods.
const PROVISIONAL_TAGS: RangeInclusive<u8> = 159..=254;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Standing {
    Agreed,
    Assumed,
    Unknown,
}

impl Standing {
    const fn tags(self) -> RangeInclusive<u8> {
        match self {
            Self::Agreed => AGREED_TAGS,
            Self::Assumed | Self::Unknown => PROVISIONAL_TAGS,
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum State {
    ThisBoot(i64),
    Settled(Correction),
    Unchecked,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct LegacyPeriod {
    id: u64,
    low_ms: i64,
    high_ms: i64,
    state: State,
    standing: Standing,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Centre {
    origin_ms: i64,
    is_believed: bool,
}

/// A timeline as release 0.4.0 stored it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LegacyTimeline {
    periods: Vec<LegacyPeriod>,
    next_id: u64,
    boot_id: u128,
    boot_ms: i64,
    origin_ms: i64,
    standing: Standing,
    low_ms: i64,
    continuing_ms: RangeInclusive<i64>,
    is_checked: bool,
    centre: Option<Centre>,
}

impl LegacyTimeline {
    /// What the release took for the true time in its last boot, if it had checked the clock.
    fn evidence(&self) -> Evidence {
        let mut evidence = Evidence::default();
        let (source, origin_ms) = match self.centre.filter(|centre| centre.is_believed) {
            Some(centre) => (Source::Centre(0), centre.origin_ms),
            None if self.is_checked && self.standing != Standing::Unknown => {
                (Source::TimeService, self.origin_ms)
            }
            None => return evidence,
        };
        for boot_ms in [i64::MIN, i64::MAX] {
            evidence.add(Confirmation::at(source, boot_ms, origin_ms));
        }
        evidence
    }
}

impl From<&LegacyTimeline> for Timeline {
    /// The periods keep their corrections, until a confirmation of their boot gives better ones.
    fn from(legacy: &LegacyTimeline) -> Self {
        let mut timeline = Self {
            boot_id: legacy.boot_id,
            boot_ms: legacy.boot_ms,
            origin_ms: legacy.origin_ms,
            stepped_at_ms: legacy.boot_ms,
            ..Self::default()
        };
        let evidence = legacy.evidence();
        for old in &legacy.periods {
            let mut tags = old.standing.tags();
            let index = usize::try_from(old.id.rem_euclid(tags.len() as u64)).unwrap_or(0);
            let tag = ClockTag(tags.nth(index).unwrap_or(0));
            let mut period = Period::new(old.id, tag, old.low_ms, old.high_ms);
            if old.high_ms == i64::MAX {
                period.high_ms = timeline.wall_ms().saturating_add(LEASE_MS);
            }
            match old.state {
                State::ThisBoot(origin_ms) => period.origin_ms = Some(origin_ms),
                State::Settled(Correction::Unverified) | State::Unchecked => {}
                State::Settled(correction) => {
                    period.basis = Basis::OtherNode;
                    period.parts = vec![Part {
                        low_ms: old.low_ms,
                        correction,
                    }];
                }
            }
            period.judge(&evidence, timeline.now());
            timeline.table.periods.push(period);
        }
        timeline
    }
}
