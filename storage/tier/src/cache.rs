//! The downloads of one shard and their results, in bounded memory.
//!
//! A read never waits: a miss queues a download, and the reader asks again when it has ended.
//! Readers take turns. An extent keeps its memory until it is read to its end or lies idle, so that
//! many readers cannot evict each other's blocks before any is read.
//!
//! A download may hang. So neither one topic nor the downloads that have failed before can take all
//! slots, and running downloads never take all memory.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use crate::extent::{Batches, Extent};
use crate::key::LogId;
use crate::limits::{
    DOWNLOAD_FAILURE_KEPT, DOWNLOAD_RETRY, DOWNLOADS, DOWNLOADS_PER_TOPIC, DOWNLOADS_WAITING_MAX,
    EXTENT_IDLE, EXTENT_UNREAD,
};
use crate::planted::{Bug, is_planted};
use crate::store::TierError;

/// A log and an offset in it.
pub type Position = (LogId, i64);

/// What to download.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Download {
    /// The first offset that is wanted.
    pub position: Position,
    /// About how much.
    pub bytes_max: usize,
}

#[derive(Debug)]
struct Slot {
    log: LogId,
    extent: Extent,
    /// It may be evicted from this time on.
    pinned_until: Duration,
    /// It is freed at this time.
    kept_until: Duration,
}

#[derive(Debug)]
struct Failure {
    position: Position,
    since: Duration,
    retry_at: Duration,
    error: TierError,
}

/// The cache.
#[derive(Debug)]
pub struct ReadCache {
    capacity_bytes: usize,
    slots: Vec<Slot>,
    waiting: VecDeque<Position>,
    running: Vec<Download>,
    failed: VecDeque<Failure>,
}

impl ReadCache {
    /// A cache of that size. A larger block is held alone.
    pub const fn new(capacity_bytes: usize) -> Self {
        Self {
            capacity_bytes,
            slots: Vec::new(),
            waiting: VecDeque::new(),
            running: Vec::new(),
            failed: VecDeque::new(),
        }
    }

    /// Reads as [`Extent::read`] does; `None` if the blocks have to be downloaded first. An empty
    /// range decompresses nothing, and gives the end of what is downloaded as the next offset.
    ///
    /// # Errors
    /// That of a recent download of this position, or a corrupt block.
    pub fn read(
        &mut self,
        now: Duration,
        log: LogId,
        offsets: Range<i64>,
        (bytes_max, at_least_one): (usize, bool),
    ) -> Result<Option<Batches>, TierError> {
        let position = (log, offsets.start);
        if let Some(failure) = self.failure(position).filter(|one| now < one.retry_at) {
            return Err(failure.error.clone());
        }
        let index = self.index_of(position);
        let Some(slot) = index.and_then(|index| self.slots.get_mut(index)) else {
            self.request(position);
            return Ok(None);
        };
        if offsets.is_empty() || offsets.start < slot.extent.object_start {
            slot.pinned_until = now + EXTENT_IDLE;
            slot.kept_until = slot.kept_until.max(slot.pinned_until);
            let next_offset = match offsets.is_empty() {
                true => slot.extent.offsets.end,
                false => slot.extent.object_start,
            };
            return Ok(Some(Batches {
                next_offset,
                ..Batches::default()
            }));
        }
        match slot.extent.read(offsets, bytes_max, at_least_one) {
            Ok(batches) => {
                let is_finished = batches.next_offset >= slot.extent.offsets.end;
                slot.pinned_until = if is_finished { now } else { now + EXTENT_IDLE };
                slot.kept_until = slot.pinned_until + EXTENT_IDLE;
                self.failed.retain(|one| one.position != position);
                Ok(Some(batches))
            }
            Err(error) => {
                // It may have been corrupted in transit.
                index.map(|index| self.slots.swap_remove(index));
                self.fail(now, position, error.clone());
                Err(error)
            }
        }
    }

    /// Queues the download of what follows the extent at `position`, if that is below `end_offset`
    /// and no reader waits for its turn.
    pub fn read_ahead(&mut self, position: Position, end_offset: i64) {
        let slot = self
            .index_of(position)
            .and_then(|index| self.slots.get(index));
        let next = slot.map(|slot| (slot.log, slot.extent.offsets.end));
        if let Some(next) = next.filter(|next| next.1 < end_offset)
            && self
                .waiting
                .iter()
                .all(|one| !is_same_topic(*one, next) && !self.has_slot(*one))
            && self.index_of(next).is_none()
            && self.failure(next).is_none()
        {
            self.request(next);
        }
    }

    fn index_of(&self, (log, offset): Position) -> Option<usize> {
        let mut slots = self.slots.iter();
        slots.position(|slot| slot.log == log && slot.extent.offsets.contains(&offset))
    }

    fn request(&mut self, position: Position) {
        let is_known = self.waiting.contains(&position)
            || self.running.iter().any(|one| one.position == position)
            || is_planted(Bug::ServesOnePartition) && !self.waiting.is_empty();
        let own = self
            .waiting
            .iter()
            .filter(|one| is_same_topic(**one, position));
        if !is_known && self.waiting.len() + own.count() < DOWNLOADS_WAITING_MAX {
            self.waiting.push_back(position);
        }
    }

    fn failure(&self, position: Position) -> Option<&Failure> {
        self.failed.iter().find(|one| one.position == position)
    }

    fn fail(&mut self, now: Duration, position: Position, error: TierError) {
        self.failed
            .retain(|one| now < one.retry_at + DOWNLOAD_FAILURE_KEPT);
        let since = self.failure(position).map_or(now, |one| one.since);
        let pause = (now.saturating_sub(since) / 8).clamp(DOWNLOAD_RETRY.0, DOWNLOAD_RETRY.1);
        self.failed.retain(|one| one.position != position);
        self.failed.truncate(DOWNLOADS_WAITING_MAX);
        self.failed.push_front(Failure {
            position,
            since,
            retry_at: now + pause,
            error,
        });
    }

    fn has_slot(&self, position: Position) -> bool {
        let running = self.running.iter().map(|one| one.position);
        let own = running.clone().filter(|one| is_same_topic(*one, position));
        let has_failed = |one: &Position| self.failure(*one).is_some();
        self.running.len() < DOWNLOADS
            && own.clone().count() < DOWNLOADS_PER_TOPIC
            && (!has_failed(&position)
                || 2 * running.filter(has_failed).count() < DOWNLOADS
                    && 2 * own.filter(has_failed).count() < DOWNLOADS_PER_TOPIC)
    }

    /// Bytes that extents and running downloads take.
    pub fn used_bytes(&self) -> usize {
        let held = self.slots.iter().map(|slot| slot.extent.memory_bytes());
        held.chain(self.running.iter().map(|one| one.bytes_max))
            .sum()
    }

    /// Whether a download waits to be started.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The next download, of at most `bytes_max`, if there are a slot and memory for it.
    pub fn poll_download(&mut self, now: Duration, bytes_max: usize) -> Option<Download> {
        let next = loop {
            let next = self.waiting.iter().position(|one| self.has_slot(*one))?;
            if self.index_of(*self.waiting.get(next)?).is_none() {
                break next;
            }
            self.waiting.remove(next);
        };
        let pinned = self
            .slots
            .iter()
            .filter(|slot| slot.pinned_until > now)
            .count();
        let shares = (pinned + self.running.len() + self.waiting.len()).clamp(4, 32);
        let running_bytes = self.running.iter().map(|one| one.bytes_max).sum();
        let bytes_max = bytes_max.min(self.capacity_bytes.div_euclid(shares)).min(
            self.capacity_bytes
                .saturating_sub(running_bytes)
                .div_euclid(3),
        );
        while self.used_bytes() + bytes_max > self.capacity_bytes {
            let slots = self.slots.iter().enumerate();
            let (index, oldest) = slots.min_by_key(|(_, slot)| slot.pinned_until)?;
            if oldest.pinned_until > now {
                return None;
            }
            self.slots.swap_remove(index);
        }
        let position = self.waiting.remove(next)?;
        let download = Download {
            position,
            bytes_max,
        };
        self.running.push(download);
        Some(download)
    }

    /// A download has ended.
    pub fn handle_downloaded(
        &mut self,
        now: Duration,
        position: Position,
        result: Result<Extent, TierError>,
    ) {
        self.running.retain(|one| one.position != position);
        match result {
            Ok(extent) => self.slots.push(Slot {
                log: position.0,
                extent,
                pinned_until: now + EXTENT_IDLE,
                kept_until: now + EXTENT_UNREAD,
            }),
            Err(error) => self.fail(now, position, error),
        }
    }

    /// Frees the extents that nobody has read for a while.
    pub fn free_idle(&mut self, now: Duration) {
        self.slots.retain(|slot| slot.kept_until > now);
    }
}

fn is_same_topic(first: Position, second: Position) -> bool {
    first.0.topic_id == second.0.topic_id
}

#[cfg(test)]
mod tests {
    use super::{Duration, LogId, Position, ReadCache, TierError};

    fn at(topic: u8, offset: i64) -> Position {
        (
            LogId {
                topic_id: [topic; 16],
                series: 0,
                partition: 0,
            },
            offset,
        )
    }

    /// Reads at these positions, and returns the downloads that start.
    fn start(
        cache: &mut ReadCache,
        second: u64,
        wanted: impl IntoIterator<Item = Position>,
    ) -> Vec<Position> {
        let now = Duration::from_secs(second);
        for (log, offset) in wanted {
            drop(cache.read(now, log, offset..i64::MAX, (1, true)));
        }
        std::iter::from_fn(|| Some(cache.poll_download(now, usize::MAX)?.position)).collect()
    }

    fn time_out(cache: &mut ReadCache, second: u64, position: Position) {
        let error = TierError::Unavailable("timed out".to_owned());
        cache.handle_downloaded(Duration::from_secs(second), position, Err(error));
    }

    #[test]
    fn hanging_topics_leave_a_slot_and_memory_for_another() {
        let mut cache = ReadCache::new(1 << 20);
        for offset in 0..1000 {
            start(&mut cache, 0, [at(1, offset), at(2, offset)]);
        }
        assert_eq!(start(&mut cache, 0, [at(3, 0)]), [at(3, 0)]);
    }

    #[test]
    fn downloads_that_hang_again_leave_a_slot_even_for_their_own_topic() {
        let mut cache = ReadCache::new(1 << 20);
        let hanging = Vec::from_iter((0..10).flat_map(|topic| [at(topic, 0), at(topic, 1)]));
        for position in &hanging {
            time_out(&mut cache, 20, *position);
        }
        assert_eq!(start(&mut cache, 30, hanging).len(), 3);
        assert_eq!(start(&mut cache, 30, [at(0, 500)]), [at(0, 500)]);
    }

    #[test]
    fn a_download_that_keeps_failing_is_tried_less_often() {
        let (mut cache, mut attempts) = (ReadCache::new(1 << 20), 0);
        for second in 0..3600 {
            for position in start(&mut cache, second, [at(1, 0)]) {
                time_out(&mut cache, second, position);
                attempts += 1;
            }
        }
        assert!((120..160).contains(&attempts), "{attempts}");
    }
}
