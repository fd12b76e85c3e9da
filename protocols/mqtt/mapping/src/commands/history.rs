//! Which commands are *history*: sent before this data directory was first configured for their
//! topic, restored, or moved to its centre. Somebody else may have delivered those.
//!
//! Invariants        1. a restart, a reload or a failover moves no moment whose time is known, or
//!                      can still become known.
//!                   2. while the time of a moment is unknown, every command is history.
//! Layout            `docs/formats/device-commands.md`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use kafka_lite::limits::ENTRY_BYTES_MAX;
use kafka_lite::wall_clock::{CLOCK_TOLERANCE_MS, ClockStatus, ClockTag, Correction};
use serde::{Deserialize, Serialize};

use super::restore::{DirectoryId, decode, encode, is_other_directory};

/// It precedes the name of a mirror in the key of its [`History`].
pub const KEY_PREFIX: &str = "history:";

/// What an entry of the catalog leaves for the topics. One that does not fit has no known moment.
const TOPICS_BYTES_MAX: usize = ENTRY_BYTES_MAX - (8 << 10);

/// The most bytes that a topic takes beside its pattern.
const TOPIC_OVERHEAD_BYTES: usize = 24;

/// What a node knows about the time.
#[derive(Clone, Debug)]
pub struct SiteClock {
    /// The errors of its wall clock.
    pub status: Arc<ClockStatus>,
    /// What that clock shows, in ms since 1970.
    pub wall_ms: i64,
    /// The true time, if it is known.
    pub true_ms: Option<i64>,
}

/// A time by the site's clock, which is corrected like that of a reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// The period of the clock; [`ClockTag::NONE`] if `wall_ms` is the true time.
    pub tag: ClockTag,
    /// What the clock showed when the moment was noted, in ms since 1970.
    pub wall_ms: i64,
    /// How long ago the moment was then. The clock may have been set in between.
    pub age_ms: i64,
}

impl Moment {
    /// It precedes every command.
    const ALWAYS: Self = Self::at(i64::MIN);

    const fn at(true_ms: i64) -> Self {
        Self {
            tag: ClockTag::NONE,
            wall_ms: true_ms,
            age_ms: 0,
        }
    }

    /// Its true time, if that is known.
    #[must_use]
    pub fn true_ms(self, clock: &SiteClock) -> Option<i64> {
        let status = &clock.status;
        let correction = status.corrections.find(self.tag, self.wall_ms);
        let is_present_clock = self.tag != ClockTag::NONE
            && !matches!(correction, Correction::Unverified | Correction::Estimate(_))
            && Some(self.wall_ms) >= status.running_since_ms
            && correction.apply(0) == status.shift_ms;
        let noted_ms = match clock.true_ms {
            // A correction ignores an error of several seconds.
            Some(true_ms) if is_present_clock => {
                true_ms.saturating_sub(clock.wall_ms.saturating_sub(self.wall_ms))
            }
            Some(_) | None if correction.is_marked() => return None,
            Some(_) | None => correction.apply(self.wall_ms),
        };
        Some(noted_ms.saturating_sub(self.age_ms))
    }

    /// The site forgets the periods of its clock, so a known time is stored as such. One that will
    /// never be known, because its boot has ended without a confirmation, gives way to a later one.
    fn settle(&mut self, clock: &SiteClock, later: Self) {
        let correction = clock.status.corrections.find(self.tag, self.wall_ms);
        if let Some(true_ms) = self.true_ms(clock) {
            *self = Self::at(true_ms);
        } else if !matches!(correction, Correction::Pending(_)) {
            *self = later;
        }
    }
}

/// A downlink that has started on one node.
#[derive(Clone, Debug)]
pub struct DownlinkStart {
    /// That node.
    pub node_id: i32,
    /// Its data directory.
    pub directory: DirectoryId,
    /// When the node got the downlink's present settings.
    pub moment: Moment,
    /// The patterns of its local topics.
    pub patterns: Vec<String>,
    /// The configured addresses of the centre.
    pub bootstrap: String,
}

/// The moments of one downlink.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The data directory in which each node has last run it.
    directories: BTreeMap<i32, DirectoryId>,
    /// When each pattern was first configured. The first one that matches a topic counts.
    topics: Vec<(String, Moment)>,
    /// The start of the latest restored directory.
    pub restored: Option<Moment>,
    /// The latest move to another centre.
    pub moved: Option<Moment>,
    bootstrap: String,
    /// When `bootstrap` changed, until the downlink has reached a centre.
    readdressed: Option<Moment>,
    /// The cluster id of the centre that it has last reached.
    centre_id: Option<String>,
}

impl History {
    /// An unreadable entry counts as that of a new directory.
    #[must_use]
    pub fn decode(value: &[u8]) -> Self {
        decode(Some(value)).map_or_else(Self::default, |(history, _)| history)
    }

    /// The value of its entry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// For a downlink that has caught up under a release without these moments, except in the
    /// `unfinished` topics. Only those may have history.
    #[must_use]
    pub fn after_upgrade(start: &DownlinkStart, unfinished: &[String]) -> Self {
        let mut history = Self::default();
        history.add_patterns(unfinished, start.moment);
        history.add_patterns(&start.patterns, Moment::ALWAYS);
        history
    }

    /// May be repeated. `clock` must have no true time that is only a guess.
    pub fn handle_start(&mut self, start: &DownlinkStart, clock: &SiteClock) {
        if is_other_directory(self.directories.get(&start.node_id), start.directory) {
            self.directories.clear();
            self.restored = Some(start.moment);
        }
        self.directories.insert(start.node_id, start.directory);
        if self.bootstrap != start.bootstrap {
            self.bootstrap.clone_from(&start.bootstrap);
            self.readdressed.get_or_insert(start.moment);
        }
        self.add_patterns(&start.patterns, start.moment);
        self.limit_topics(&start.patterns);
        let configured = self.topics.iter_mut().map(|(_, moment)| moment);
        let others = [&mut self.restored, &mut self.moved, &mut self.readdressed];
        for moment in configured.chain(others.into_iter().flatten()) {
            moment.settle(clock, start.moment);
        }
    }

    fn add_patterns(&mut self, patterns: &[String], moment: Moment) {
        for pattern in patterns {
            if self.topics.iter().all(|(known, _)| known != pattern) {
                self.topics.push((pattern.clone(), moment));
            }
        }
    }

    /// Patterns that are no longer configured go first.
    fn limit_topics(&mut self, configured: &[String]) {
        let is_too_large = |topics: &[(String, Moment)]| {
            let pattern_bytes: usize = topics.iter().map(|(pattern, _)| pattern.len()).sum();
            pattern_bytes + topics.len() * TOPIC_OVERHEAD_BYTES > TOPICS_BYTES_MAX
        };
        if is_too_large(&self.topics) {
            self.topics
                .retain(|(pattern, _)| configured.contains(pattern));
        }
        while is_too_large(&self.topics) {
            self.topics.pop();
        }
    }

    /// The downlink has reached the cluster with this id. Another cluster than before is a move,
    /// which began with the change of the address if there was one.
    pub fn handle_centre(&mut self, centre_id: &str, now: Moment) {
        let since = self.readdressed.take().unwrap_or(now);
        let previous = self.centre_id.replace(centre_id.to_owned());
        if previous.is_some_and(|previous| previous != centre_id) {
            self.moved = Some(since);
        }
    }

    /// The timestamps of a topic's commands that are no history; `None` while they are unknown.
    /// `is_match` says whether a pattern matches the topic. `reset` is a further moment to obey.
    #[must_use]
    pub fn new_times(
        &self,
        is_match: impl Fn(&str) -> bool,
        reset: Option<Moment>,
        clock: &SiteClock,
    ) -> Option<RangeInclusive<i64>> {
        let (_, configured) = self.topics.iter().find(|(pattern, _)| is_match(pattern))?;
        let mut first_ms = configured.true_ms(clock)?;
        for moment in [self.restored, self.moved, reset].into_iter().flatten() {
            first_ms = first_ms.max(moment.true_ms(clock)?);
        }
        // A timestamp in the future does not tell when its command was sent.
        let now_ms = clock.true_ms.filter(|_| first_ms > i64::MIN);
        let last_ms = now_ms.map(|now_ms| now_ms.saturating_add_unsigned(CLOCK_TOLERANCE_MS));
        Some(first_ms..=last_ms.unwrap_or(i64::MAX))
    }
}
