//! The timeline of release 0.4.0 (format 1.35), for upgrades, rollbacks and mixed clusters.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use kafka_lite::order::StableSort;
use kafka_lite::wall_clock::{ClockTag, Correction};
use serde::{Deserialize, Serialize};

use crate::evidence::{Confirmation, Evidence, Source};
use crate::limits::{LEASE_MS, UNSAVED_MAX_MS};
use crate::period::{Basis, Part, Period};
use crate::{Sample, Timeline};

/// The tags of periods with the standing [`Standing::Agreed`].
const AGREED_TAGS: RangeInclusive<u8> = 1..=158;

/// The tags of the other periods.
const PROVISIONAL_TAGS: RangeInclusive<u8> = 159..=254;

/// The periods that the release keeps.
const PERIODS_MAX: usize = 96;

/// Whether the release forwards a record unmarked if it does not know a period with this tag.
pub(crate) fn is_trusted(tag: ClockTag) -> bool {
    AGREED_TAGS.contains(&tag.0)
}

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

/// A timeline as release 0.4.0 stores and sends it.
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
    /// One without periods, to which a node of that release responds with its own.
    #[must_use]
    pub const fn empty(now: Sample) -> Self {
        Self {
            periods: Vec::new(),
            next_id: 0,
            boot_id: 0,
            boot_ms: now.boot_ms,
            origin_ms: now.origin_ms(),
            standing: Standing::Unknown,
            low_ms: now.wall_ms,
            continuing_ms: i64::MIN..=i64::MAX,
            is_checked: false,
            centre: None,
        }
    }

    /// Whether it has no period.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.periods.is_empty()
    }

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

impl From<&Timeline> for LegacyTimeline {
    /// The latest periods, as those of boots that have ended.
    fn from(timeline: &Timeline) -> Self {
        let mut legacy = Self::empty(timeline.now());
        legacy.next_id = timeline.next_id;
        let mut latest = Vec::from_iter(&timeline.table.periods);
        latest.stable_sort_by_key(|period| Reverse(period.version));
        for period in latest.into_iter().take(PERIODS_MAX) {
            let standing = if is_trusted(period.tag) {
                Standing::Agreed
            } else {
                Standing::Assumed
            };
            let tags = standing.tags();
            let last_ms = period.origin_ms.map_or(i64::MAX, |origin_ms| {
                origin_ms
                    .saturating_add(timeline.boot_ms)
                    .saturating_add(UNSAVED_MAX_MS)
            });
            for (index, part) in (0..).zip(period.corrections()) {
                // The release derives the tag from the id.
                let unique = ((period.id & 0xffff_ffff) << 16) + index;
                let tag_index = period.tag.0.saturating_sub(*tags.start());
                let correction = if part.correction.is_marked() {
                    Correction::Unverified
                } else {
                    part.correction
                };
                legacy.periods.push(LegacyPeriod {
                    id: unique * tags.len() as u64 + u64::from(tag_index),
                    low_ms: *part.stored_ms.start(),
                    high_ms: last_ms.min(*part.stored_ms.end()),
                    state: State::Settled(correction),
                    standing,
                });
            }
        }
        legacy.periods.truncate(PERIODS_MAX);
        legacy.periods.reverse();
        legacy
    }
}
