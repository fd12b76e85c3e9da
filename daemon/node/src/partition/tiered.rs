//! A partition whose older records are in a bucket.
//!
//! It has two starts. The log's own is the *local start*, which Raft and the engine use.
//! [`Partition::first_offset`] is where the whole log starts, which every reader sees.
//! Offsets between them that have no object are a gap: they were dropped for space, or lost.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use cluster::{Leadership, Refusal};
use daemon_runtime::task;
use kafka_lite::producer::{AbortedTransaction, aborted_among};
use kafka_lite::record_batch::TimestampedOffset;
use tier::extent::Batches;
use tier::footer::{Aborted, ObjectRef};
use tier::{State, TierError};

use super::Partition;
use crate::shard::Shard;
use crate::shard::service::{RemoteLog, Service, TimeSearch};

/// What a read below the local start finds without waiting.
#[derive(Debug)]
pub enum RemoteRead {
    /// Whole batches.
    Found {
        /// The batches.
        batches: Bytes,
        /// Those with a batch among them.
        aborted: Vec<AbortedTransaction>,
    },
    /// The first batch is larger than what was asked for.
    TooLarge,
    /// A download has to end first; the partition's watchers are signalled then.
    Pending,
    /// Neither tier has a record from the offset that was asked for up to this one.
    Gap(i64),
}

/// The bucket, if a service provides one.
pub fn remote_log(shard: &Shard) -> Option<&dyn RemoteLog> {
    shard.services().find_map(Service::remote_log)
}

impl Partition {
    /// The committed state of the remote tier; `None` if the partition is not tiered.
    pub fn tier_state(&self) -> Option<State> {
        self.state_in_force(self.replica.with_tiered(State::decode))
    }

    /// A note of a later series counts, because this node's catalog may lag behind its log.
    fn state_in_force(&self, noted: Option<State>) -> Option<State> {
        let tiering = self.config.borrow().tiering;
        let empty = State {
            series: tiering.series,
            ..State::default()
        };
        let noted = noted.filter(|noted| noted.series >= tiering.series);
        noted.or_else(|| tiering.is_enabled().then_some(empty))
    }

    /// The first offset of the whole log, in either tier.
    pub fn first_offset(&self) -> i64 {
        let local_start = self.log().log_start_offset();
        self.tier_state()
            .map_or(local_start, |state| state.first_offset(local_start))
    }

    /// The last offset that is in the bucket; `None` if none is.
    pub fn last_tiered_offset(&self) -> Option<i64> {
        let (state, shard) = (self.tier_state()?, self.shard.upgrade()?);
        let end = remote_log(&shard)?.uploaded_end(self, &state);
        (end > self.first_offset()).then_some(end - 1)
    }

    /// Commits `head` and a log start of at least `log_start`, if the writer's series is in force.
    ///
    /// # Errors
    /// The state may still be committed.
    #[inline(never)]
    pub fn commit_tier_head(
        &self,
        writer: (Leadership, u32),
        log_start: i64,
        head: Option<ObjectRef>,
    ) -> impl Future<Output = Result<(), Refusal>> {
        task::boxed(async move { self.commit_tier_state(writer, log_start, |_| head).await })
    }

    /// Commits a log start of at least `log_start`, and the head that `choose_head` makes of the
    /// present one. It does nothing unless `series` is in force.
    ///
    /// # Errors
    /// The state may still be committed.
    async fn commit_tier_state(
        &self,
        (leadership, series): (Leadership, u32),
        log_start: i64,
        choose_head: impl FnOnce(Option<ObjectRef>) -> Option<ObjectRef>,
    ) -> Result<(), Refusal> {
        if self
            .tier_state()
            .is_some_and(|state| state.series == series)
        {
            let expired = self.first_offset()..log_start;
            self.record_deletion(expired, storage_policy::losses::Cause::Retention)
                .await;
        }
        let Some(committed) = self.tier_state().filter(|state| state.series == series) else {
            return Err(Refusal::NotLeader);
        };
        let update = |newest: Option<&[u8]>| {
            let state = self
                .state_in_force(newest.and_then(State::decode))
                .unwrap_or(committed);
            let local_start = self.log().log_start_offset();
            state
                .advanced(choose_head(state.head), log_start, local_start)
                .encode()
        };
        self.replica.commit_tiered(leadership, update).await?;
        self.wake_readers();
        Ok(())
    }

    /// Evicts what the newest note covers although it is not committed, if followers are too full
    /// to store it. They learn of the new local start outside the log. Returns whether it will.
    #[inline(never)]
    pub fn evict_for_full_followers(&self) -> impl Future<Output = bool> {
        task::boxed(async move {
            let (first_offset, Some(shard)) = (self.first_offset(), self.shard.upgrade()) else {
                return false;
            };
            // A log start that is not committed must not cause deletions.
            let is_safe = |content: &[u8]| {
                State::decode(content).is_some_and(|one| one.log_start <= first_offset)
            };
            if !self.replica.assume_tiered(is_safe) {
                return false;
            }
            let end = crate::deletion::eviction::evictable_end(&shard, self);
            let evicted = crate::deletion::eviction::request(&shard, self, end).await;
            evicted.is_ok()
        })
    }

    /// DeleteRecords for the remote tier. It needs no bucket; the objects go later.
    pub(super) async fn delete_remote_records(&self, offset: i64) -> Result<(), Refusal> {
        let Some(state) = self.tier_state().filter(|state| state.log_start < offset) else {
            return Ok(());
        };
        let writer = (self.replica.check_leadership(None)?, state.series);
        self.commit_tier_state(writer, offset, |head| head).await
    }

    /// Whether a read of `offset` has to begin with [`Self::try_read_remote`].
    pub fn is_remote(&self, offset: i64) -> bool {
        offset < self.log().log_start_offset() && offset >= self.first_offset()
    }

    /// The first offset that can be read without the bucket. Readers begin at
    /// [`Self::first_offset`] instead.
    pub fn first_local_offset(&self) -> i64 {
        self.first_offset().max(self.log().log_start_offset())
    }

    /// About how many bytes the records from `offset` on have, in both tiers.
    pub fn bytes_from(&self, offset: i64) -> u64 {
        let evicted_bytes = || {
            let (state, shard) = (self.tier_state()?, self.shard.upgrade()?);
            let (remote, start) = (remote_log(&shard)?, self.first_offset());
            let end = remote.uploaded_end(self, &state);
            let evicted = end.min(self.first_local_offset()) - offset.max(start);
            let share =
                u128::from(remote.uploaded_bytes(self, &state)) * u128::try_from(evicted).ok()?;
            u64::try_from(share.checked_div(end.abs_diff(start).into())?).ok()
        };
        self.log().bytes_from(offset) + evicted_bytes().unwrap_or(0)
    }

    /// Reads about `bytes_max` from the bucket, if they have been downloaded. `offsets` must not be
    /// empty, and must begin at a [remote](Self::is_remote) offset.
    ///
    /// # Errors
    /// That of the last download.
    pub fn try_read_remote(
        &self,
        offsets: Range<i64>,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<RemoteRead, TierError> {
        let Some(read) = self.downloaded(offsets.clone(), (bytes_max, at_least_one))? else {
            return Ok(RemoteRead::Pending);
        };
        Ok(if !read.bytes.is_empty() {
            let aborted: Vec<_> = read.aborted.iter().map(transaction).collect();
            RemoteRead::Found {
                aborted: aborted_among(std::slice::from_ref(&read.bytes), &aborted),
                batches: read.bytes,
            }
        } else if read.next_offset <= offsets.start {
            RemoteRead::TooLarge
        } else {
            // The disk may still have the last records of a lost object.
            RemoteRead::Gap(
                read.next_offset
                    .min(self.first_local_offset())
                    .min(offsets.end),
            )
        })
    }

    /// As [`RemoteLog::read`], also for the gap between the newest object and the local start.
    pub(super) fn downloaded(
        &self,
        offsets: Range<i64>,
        limits: (usize, bool),
    ) -> Result<Option<Batches>, TierError> {
        let (shard, state) = (self.shard.upgrade(), self.tier_state().unwrap_or_default());
        let Some(remote) = shard.as_deref().and_then(remote_log) else {
            return Ok(None);
        };
        if offsets.start < state.end_offset() {
            return remote.read(self, &state, offsets, limits);
        }
        Ok(
            (!remote.may_have(self, &state, offsets.start)).then(|| Batches {
                next_offset: self.first_local_offset(),
                ..Batches::default()
            }),
        )
    }

    /// Searches the records below the local start; also returns the record's leader epoch.
    pub(super) async fn search_remote(
        self: &Rc<Self>,
        search: TimeSearch,
    ) -> Result<Option<(TimestampedOffset, i32)>, TierError> {
        let is_needed = self.is_remote(self.first_offset());
        let (Some(state), Some(shard), true) = (self.tier_state(), self.shard.upgrade(), is_needed)
        else {
            return Ok(None);
        };
        match remote_log(&shard) {
            Some(remote) => remote.search(&shard, self, state, search).await,
            None => Ok(None),
        }
    }
}

fn transaction(aborted: &Aborted) -> AbortedTransaction {
    AbortedTransaction {
        producer_id: aborted.producer_id,
        epoch: aborted.epoch,
        first_offset: aborted.first_offset,
        last_offset: aborted.last_offset,
    }
}
