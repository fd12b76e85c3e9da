//! For how long transactional ids are kept, and in which table.
//!
//! Invariants        1. an id is in the entries or among the idle ids, never in both.
//!                   2. before it expires, an id is dropped only for a new one of its own series.

use std::sync::Arc;

use kafka_lite::wall_clock::ExpiryClock;

use super::entry::Entry;
use super::idle::Idle;
use super::limits::{
    EVICTION_IDLE_MS, EXPIRY_INTERVAL_MS, IDLE_MEMORY_FACTOR, REMOVAL_PAUSE_MS, REMOVALS_MAX,
};
use super::{Coordinator, Event};
use crate::group::Now;
use crate::series;

impl Coordinator {
    /// Gives an idle id its entry back.
    pub(super) fn activate(&mut self, id: &str) {
        if !self.entries.contains_key(id)
            && let Some(idle) = self.idle.remove(id)
        {
            let mut entry = Entry::new(id.into(), idle.transaction(), idle.offset, &self.context);
            entry.changed_ms = idle.changed_ms;
            self.insert(entry);
        }
    }

    /// Frees the entries of idle ids once half of their memory is used.
    pub(super) fn limit_entries(&mut self) {
        if self.context.memory_bytes > self.context.options.memory_bytes_max >> 1 {
            self.deactivate_idle();
        }
    }

    fn deactivate_idle(&mut self) {
        self.entries.retain(|id, entry| {
            let is_idle = entry.is_idle() && entry.due_ms().is_none();
            if is_idle {
                self.context.memory_bytes -= entry.memory_bytes();
                let state = Idle::new(&entry.stored, entry.offset, entry.changed_ms);
                self.idle.insert(id, state);
            }
            !is_idle
        });
    }

    /// Whether a new id fits. The last eighth is for the partitions of open transactions, and for
    /// the ids of other programs than the one that has filled the table.
    pub(super) fn reserve_for(&mut self, id: &str) -> bool {
        self.limit_entries();
        let bytes_max = self.context.options.memory_bytes_max;
        let usable_bytes = bytes_max - (bytes_max >> 3);
        if self.idle.memory_bytes > usable_bytes.saturating_mul(IDLE_MEMORY_FACTOR) {
            self.evict_series(id);
        }
        self.context.memory_bytes + id.len() <= usable_bytes
            && self.idle.memory_bytes <= bytes_max.saturating_mul(IDLE_MEMORY_FACTOR)
    }

    /// Drops the oldest ids of a series that holds at least a sixteenth of all.
    fn evict_series(&mut self, new_id: &str) {
        let now = self.context.now;
        if now.monotonic_ms < self.eviction_at_ms {
            return;
        }
        self.eviction_at_ms = now.monotonic_ms + REMOVAL_PAUSE_MS;
        // Random ids have only their length in common. That counts when nothing else has helped.
        let bytes_max = self.context.options.memory_bytes_max;
        let last_bytes = (bytes_max - (bytes_max >> 4)).saturating_mul(IDLE_MEMORY_FACTOR);
        let is_by_length = self.idle.memory_bytes > last_bytes;
        let is_evictable = |id: &str, idle: &Idle| {
            let age_ms = now.timestamp_ms.saturating_sub(idle.update_timestamp_ms);
            let idle_ms = now.monotonic_ms - idle.changed_ms;
            idle_ms.max(u64::try_from(age_ms).unwrap_or(0)) >= EVICTION_IDLE_MS
                && (series(id).eq(series(new_id)) || is_by_length && id.len() == new_id.len())
        };
        let evictable = self.idle.rows().filter(|(id, idle)| is_evictable(id, idle));
        let mut offsets: Vec<i64> = evictable.map(|(_, idle)| idle.offset).collect();
        offsets.sort_unstable();
        let end = offsets.get((offsets.len() >> 4).min(REMOVALS_MAX));
        let Some(&end) = end.filter(|_| offsets.len() >= self.idle.count >> 4) else {
            return;
        };
        let is_oldest = |id: &str, idle: &Idle| idle.offset < end && is_evictable(id, idle);
        for id in self.forget_idle(REMOVALS_MAX, is_oldest) {
            self.context.report(&id, Event::Evicted);
        }
    }

    pub(super) fn expire(&mut self, now: Now, clock: &dyn ExpiryClock) {
        let expiration_ms = self.context.options.id_expiration_ms;
        // An id that was just in use survives a clock that jumps ahead.
        let idle_min_ms = EXPIRY_INTERVAL_MS.min(expiration_ms.unsigned_abs());
        self.deactivate_idle();
        let expired = self.forget_idle(REMOVALS_MAX, |_, idle| {
            let idle_ms = now.monotonic_ms - idle.changed_ms;
            let is_old = clock.age_ms(idle.update_timestamp_ms) >= Some(expiration_ms);
            is_old && idle_ms >= idle_min_ms || idle_ms >= expiration_ms.unsigned_abs()
        });
        if expired.len() == REMOVALS_MAX {
            self.expiry_at_ms = now.monotonic_ms + REMOVAL_PAUSE_MS;
        }
    }

    /// Removes idle ids from memory and from the log, and returns them.
    pub(super) fn forget_idle(
        &mut self,
        count_max: usize,
        is_meant: impl Fn(&str, &Idle) -> bool,
    ) -> Vec<Arc<str>> {
        let meant = self.idle.rows().filter(|(id, idle)| is_meant(id, idle));
        let ids: Vec<Arc<str>> = meant.take(count_max).map(|(id, _)| id.into()).collect();
        for id in &ids {
            self.idle.remove(id);
            self.tombstones.push_back(Arc::clone(id));
        }
        ids
    }
}
