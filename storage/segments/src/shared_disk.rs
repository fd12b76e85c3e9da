//! Shards on one slow disk pace each other's background work.
//!
//! What it is        a few atomic counters that all shards see. While any shard commits records to
//!                   a slow disk, one shard at a time does background work, and it begins after the
//!                   commits that the others have in flight.
//! What it is not    a lock on the path of a commit, which only counts. On a fast disk nothing here
//!                   is written.
//! Invariants        1. no shard wakes another: a waiting one polls.
//!                   2. a wait ends after [`SHARED_DISK_WAIT_FLUSHES`] flush times, whatever the
//!                   other shards do.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

use crate::disk::Clock;
use crate::limits::{SHARED_DISK_POLL_INTERVAL, SHARED_DISK_WAIT_FLUSHES};

type Sleep = Pin<Box<dyn Future<Output = ()>>>;

/// What the shards of a process do on their disk; clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedDisk(Arc<Counters>);

/// Commits are counted only by shards that have measured a slow disk.
#[derive(Debug, Default)]
struct Counters {
    commits_started: AtomicU64,
    commits_finished: AtomicU64,
    commits_with_records: AtomicU64,
    /// The mean flush time of the shard that committed records last.
    flush_ms: AtomicU64,
    is_claimed: AtomicBool,
    /// A bit for each shard that waits for the claim.
    waiting_shards: AtomicU64,
    /// The bit after that of the last claim: shards are served in rotation.
    next_bit: AtomicU32,
}

/// One shard's use of a [`SharedDisk`].
pub struct OtherShards {
    disk: SharedDisk,
    /// The shard's place in `waiting_shards`; shards beyond 64 share theirs.
    bit: u32,
    sleep: Box<dyn Fn(Duration) -> Sleep>,
    commits_seen: Cell<u64>,
}

/// The right to do background work, until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim(SharedDisk);

/// A commit in flight, until it is dropped.
#[derive(Debug)]
pub struct SharedCommit(SharedDisk);

/// Counts a shard as waiting for the claim, until it is dropped.
struct Waiting<'a>(&'a OtherShards);

impl OtherShards {
    pub fn new(disk: &SharedDisk, shard: u32, clock: impl Clock) -> Self {
        let sleep = move |pause| -> Sleep {
            let clock = clock.clone();
            Box::pin(async move { clock.sleep(pause).await })
        };
        Self {
            disk: disk.clone(),
            bit: shard % u64::BITS,
            sleep: Box::new(sleep),
            commits_seen: Cell::new(0),
        }
    }

    pub(crate) fn start_commit(&self) -> SharedCommit {
        self.disk.0.commits_started.fetch_add(1, Relaxed);
        SharedCommit(self.disk.clone())
    }

    /// Producers of this shard have waited for a slow disk.
    pub fn handle_records_committed(&self, flush_time: Duration) {
        let flush_ms = u64::try_from(flush_time.as_millis()).unwrap_or(u64::MAX);
        self.disk.0.flush_ms.store(flush_ms, Relaxed);
        self.disk.0.commits_with_records.fetch_add(1, Relaxed);
    }

    /// Whether producers of any shard have done so since the last call.
    pub(crate) fn take_records_committed(&self) -> bool {
        let commits = self.disk.0.commits_with_records.load(Relaxed);
        self.commits_seen.replace(commits) != commits
    }

    /// Waits until no other shard does background work, and then for the commits in flight. `None`
    /// if the other shards took too long, and this one proceeds beside them.
    pub(crate) async fn claim(&self) -> Option<Claim> {
        let counters = &*self.disk.0;
        let flush_time = Duration::from_millis(counters.flush_ms.load(Relaxed));
        let mut time_left = flush_time.saturating_mul(SHARED_DISK_WAIT_FLUSHES);
        let waiting = Waiting(self);
        if !self.poll(&mut time_left, || self.try_claim()).await {
            return None;
        }
        let claim = Claim(self.disk.clone());
        drop(waiting);
        let started = counters.commits_started.load(Relaxed);
        let have_finished = || counters.commits_finished.load(Relaxed) >= started;
        self.poll(&mut time_left, have_finished).await;
        Some(claim)
    }

    /// Takes the claim if it is free and this shard is the next that waits for it.
    fn try_claim(&self) -> bool {
        let (counters, own) = (&*self.disk.0, 1_u64 << self.bit);
        let waiting = counters.waiting_shards.fetch_or(own, Relaxed) | own;
        let first = counters.next_bit.load(Relaxed);
        let next = (first + waiting.rotate_right(first).trailing_zeros()) % u64::BITS;
        let is_claimed = next == self.bit && !counters.is_claimed.swap(true, Relaxed);
        if is_claimed {
            counters.next_bit.store((next + 1) % u64::BITS, Relaxed);
        }
        is_claimed
    }

    /// The shards whose turn comes first; 0 unless this one waits for the claim. Each takes at
    /// least a poll interval, so a shard far back polls less often.
    fn shards_ahead(&self) -> u32 {
        let first = self.disk.0.next_bit.load(Relaxed);
        let waiting = self.disk.0.waiting_shards.load(Relaxed).rotate_right(first);
        let own = waiting & (1_u64 << self.bit).rotate_right(first);
        (waiting & own.saturating_sub(1)).count_ones()
    }

    /// Whether `condition` came true before `time_left` was used up.
    async fn poll(&self, time_left: &mut Duration, condition: impl Fn() -> bool) -> bool {
        while !condition() {
            if time_left.is_zero() {
                return false;
            }
            let pause = SHARED_DISK_POLL_INTERVAL * (self.shards_ahead() >> 1).max(1);
            *time_left = time_left.saturating_sub(pause);
            (self.sleep)(pause).await;
        }
        true
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.0.is_claimed.store(false, Relaxed);
    }
}

impl Drop for SharedCommit {
    fn drop(&mut self) {
        self.0.0.commits_finished.fetch_add(1, Relaxed);
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let waiting_shards = &self.0.disk.0.waiting_shards;
        waiting_shards.fetch_and(!(1 << self.0.bit), Relaxed);
    }
}
