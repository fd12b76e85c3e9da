//! Deletes the groups that a program leaves when it takes a new id at each start.
//!
//! Invariants        1. a group is evicted only near a limit, and only for a new one of its series.
//!                   2. a group that members have joined a second time is never evicted.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_lite::order::CollectByInsert;

use super::limits::GroupLimit;
use super::state::{Group, GroupState};
use super::{Coordinator, Now};
use crate::series;

/// Digits that show a UUID or a time in an id, as opposed to the number of a machine.
const GENERATED_DIGITS_MIN: usize = 8;

/// The highest generation or epoch after one member has joined and left.
const SINGLE_USE_GENERATION_MAX: i32 = 3;

/// How long a group must have been unused. One with a serial number may be used daily.
const IDLE_MIN_MS: i64 = 26 * 3_600_000;

/// One of so many candidates is evicted, so a shorter series loses none.
const CANDIDATES_PER_EVICTION: usize = 8;

/// Groups that are evicted at once.
const EVICTIONS_MAX: usize = 32;

/// Pause after a search that has found none, since each reads all groups.
const SEARCH_PAUSE_MS: u64 = 200;

impl Coordinator {
    /// Frees memory before a request that may create a group. It starts an eighth below the limits,
    /// because the memory is free only once the tombstones are durable.
    pub(super) fn evict_for(&mut self, now: Now, new_id: &str) {
        let is_near = |used: usize, limit: usize| used > limit - (limit >> 3);
        let is_short = is_near(self.memory_bytes, self.options.memory_bytes_max)
            || is_near(self.groups.len(), self.options.groups_max);
        let is_due = is_short && now.monotonic_ms >= self.eviction_at_ms;
        if !is_due || self.groups.contains_key(new_id) || self.check_partition(new_id).is_err() {
            return;
        }
        let is_being_deleted = |group: &Group| group.state == GroupState::Dead;
        if self.groups.values().any(is_being_deleted) {
            return;
        }
        let related = self.groups.values().filter(|group| {
            series(&group.id).eq(series(new_id)) && self.check_partition(&group.id).is_ok()
        });
        let candidates: BTreeSet<_> = related
            .filter_map(|group| Some((group.abandoned_at_ms()?, Arc::clone(&group.id))))
            .filter(|(at_ms, _)| now.timestamp_ms.saturating_sub(*at_ms) >= IDLE_MIN_MS)
            .collect_by_insert();
        let count = candidates.len().div_euclid(CANDIDATES_PER_EVICTION);
        if count == 0 {
            self.eviction_at_ms = now.monotonic_ms + SEARCH_PAUSE_MS;
        }
        for (_, id) in candidates.into_iter().take(count.min(EVICTIONS_MAX)) {
            let begun =
                self.with_group(now, &id, |group, context| group.begin_delete(context, None));
            if begun == Some(Ok(())) {
                self.effects.note_limit(GroupLimit::Evicted, &id);
            }
        }
    }
}

impl Group {
    /// The time of its last use, if it has a generated id and was used once.
    fn abandoned_at_ms(&self) -> Option<i64> {
        let generation = self.consumer().map_or(self.generation_id, |one| one.epoch);
        let digits = self.id.bytes().filter(u8::is_ascii_digit).count();
        if self.member_count() > 0
            || generation > SINGLE_USE_GENERATION_MAX
            || digits < GENERATED_DIGITS_MIN
        {
            return None;
        }
        let mut last_ms = self.state_timestamp_ms;
        for entry in self
            .offsets
            .topics()
            .flat_map(|(_, entries)| entries.values())
        {
            let committed = entry.committed.as_ref().filter(|_| entry.is_stable())?;
            last_ms = last_ms.max(Some(committed.commit_timestamp_ms));
        }
        last_ms
    }
}
