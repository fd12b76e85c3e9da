//! Tickets for retained publishes, which any shard draws without a lock and without waiting for
//! the shard of the index.
//!
//! Invariant: every ticket that is drawn is reported to the index, once. Subscribers wait for that.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use super::{Key, entry_bytes};

/// Binary logarithm of the fraction of the index that only its own shard gives out. The index
/// decides without the reservations that are on their way to it, and this margin covers them.
const MARGIN_SHIFT: u32 = 4;

/// Identifies one retained publish. Tickets are numbered in the order of admission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// The part of the index that all shards share.
#[derive(Debug)]
pub struct Tickets {
    next: AtomicU64,
    limit_bytes: AtomicUsize,
    /// A copy of [`super::Retained::index_bytes`].
    index_bytes: AtomicUsize,
    /// Reservations that the index has not seen yet.
    reserved_bytes: AtomicUsize,
}

/// The tickets that the index has seen. Those of different shards arrive in any order.
#[derive(Debug, Default)]
pub(super) struct Reported {
    all_below: Ticket,
    above: BinaryHeap<Reverse<Ticket>>,
}

impl Key for Ticket {
    fn digest(&self) -> usize {
        usize::try_from(self.0 & u64::from(u32::MAX)).unwrap_or(0)
    }
}

const fn without_margin(bytes: usize) -> usize {
    bytes - (bytes >> MARGIN_SHIFT)
}

impl Tickets {
    pub(super) fn new(index_limit_bytes: usize) -> Self {
        Self {
            next: AtomicU64::new(0),
            limit_bytes: AtomicUsize::new(without_margin(index_limit_bytes)),
            index_bytes: AtomicUsize::new(0),
            reserved_bytes: AtomicUsize::new(0),
        }
    }

    /// Admits a publish if the index has memory for it even as a new topic. The ticket must go to
    /// [`super::Retained::handle_reserved`]. With `None`, only the index can decide.
    pub fn try_reserve(&self, topic: &str, clears: bool) -> Option<Ticket> {
        if !clears {
            let bytes = entry_bytes(topic);
            let reserved = self.reserved_bytes.fetch_add(bytes, Ordering::SeqCst) + bytes;
            let limit_bytes = self.limit_bytes.load(Ordering::Relaxed);
            if reserved + self.index_bytes.load(Ordering::SeqCst) > limit_bytes {
                self.release(topic);
                return None;
            }
        }
        Some(self.draw())
    }

    /// A ticket that must go to [`super::Retained::admit_ticket`].
    pub fn draw(&self) -> Ticket {
        Ticket(self.next.fetch_add(1, Ordering::SeqCst))
    }

    pub(super) fn next(&self) -> Ticket {
        Ticket(self.next.load(Ordering::SeqCst))
    }

    pub(super) fn release(&self, topic: &str) {
        (self.reserved_bytes).fetch_sub(entry_bytes(topic), Ordering::SeqCst);
    }

    pub(super) fn set_limit_bytes(&self, index_limit_bytes: usize) {
        (self.limit_bytes).store(without_margin(index_limit_bytes), Ordering::Relaxed);
    }

    pub(super) fn set_index_bytes(&self, bytes: usize) {
        // Most publishes replace a message, and then the cache line stays shared.
        if self.index_bytes.load(Ordering::Relaxed) != bytes {
            self.index_bytes.store(bytes, Ordering::SeqCst);
        }
    }
}

impl Reported {
    pub(super) fn insert(&mut self, ticket: Ticket) {
        if ticket != self.all_below {
            self.above.push(Reverse(ticket));
            return;
        }
        self.all_below.0 += 1;
        while self.above.peek() == Some(&Reverse(self.all_below)) {
            self.above.pop();
            self.all_below.0 += 1;
        }
    }

    pub(super) fn has_all_below(&self, barrier: Ticket) -> bool {
        self.all_below >= barrier
    }
}
