//! The sizes of the kernel's receive queues, which a cgroup charges to the broker.
//!
//! An eighth of the pool's unused memory is divided into equal *shares*, and a quarter is *spare*.
//! With few connections, the share is always enough to let the kernel size the queue. A sender that
//! is limited by its queue borrows from the spare: first Linux's default size, and then the
//! kernel's automatic sizing. The rest is left to the budgets, which the same burst fills.
//!
//! Invariants:
//! 1. A queue counts as its share and its loan. A new loan never exceeds what is left of the spare.
//! 2. If a sender is refused, the next review ends the loans of slow senders, and divides the spare
//!    equally among the fast ones, as far as each gets the default size. A smaller part could be
//!    less than the segment that a local sender uses by then, which would stall it.
//! 3. A lower cap frees no memory, so a loan lasts while its queue still holds those bytes.

#[cfg(test)]
mod simulation;

use crate::limits::{
    CAPPED_SHARE_BYTES_MAX, FAST_SENDER_MS, FEW_CONNECTIONS_MAX, QUEUE_BYTES_DEFAULT,
    QUEUE_BYTES_MIN, QUEUE_GROWTH_FACTOR, SPARE_BYTES_MIN,
};

/// A share that covers the growth of a queue of the default size.
const AUTOMATIC_BYTES_MIN: u64 = QUEUE_GROWTH_FACTOR * QUEUE_BYTES_DEFAULT;

/// What a socket is to be set to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// The kernel sizes its queue.
    Automatic,
    /// Its queue has so many bytes.
    Capped(u64),
}

/// The state of the process.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The client connections of all shards.
    pub connection_count: u64,
    /// What nothing uses of the pool.
    pub unused_bytes: u64,
    /// At least 1.
    pub shard_count: u64,
}

/// What the kernel reports about the queue of a socket.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
    /// The memory that it may take.
    pub size_bytes: u64,
    /// The memory that it takes now, which can exceed a size that was lowered.
    pub held_bytes: u64,
}

/// The account of one socket.
#[derive(Debug)]
pub struct Queue {
    size: Size,
    /// Its cap, or its size at the last measurement.
    bytes: u64,
    loan_bytes: u64,
    /// Since `checked_ms`.
    read_bytes: u64,
    checked_ms: u64,
    fast_until_ms: u64,
}

/// The account of a shard. Its methods take `measure`, which asks the kernel about the socket's
/// queue, and return the new size if that has changed.
#[derive(Debug)]
pub struct Queues {
    share_bytes: u64,
    spare_bytes: u64,
    lent_bytes: u64,
    /// The fast senders at the last review.
    fast_count: u64,
    has_refused: bool,
}

impl Queue {
    /// A socket that was just accepted. [`Queues::review`] gives it its size.
    #[must_use]
    pub const fn new(now_ms: u64) -> Self {
        Self {
            size: Size::Automatic,
            bytes: QUEUE_BYTES_DEFAULT,
            loan_bytes: 0,
            read_bytes: 0,
            checked_ms: now_ms,
            fast_until_ms: 0,
        }
    }

    /// Counts a read. Returns whether [`Queues::check`] is due.
    #[inline]
    pub const fn handle_read(&mut self, bytes: u64) -> bool {
        self.read_bytes += bytes;
        self.read_bytes >= self.bytes >> 1
    }

    /// Whether it has recently passed a quarter of its size in a second. Its overhead and TCP's
    /// window leave a sender about that much in each round trip.
    #[must_use]
    pub const fn is_fast(&self, now_ms: u64) -> bool {
        now_ms < self.fast_until_ms
    }

    /// Whether the kernel sizes it.
    #[must_use]
    pub const fn is_automatic(&self) -> bool {
        matches!(self.size, Size::Automatic)
    }

    /// Its cap, or its size at the last measurement.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Default for Queues {
    /// The account of a shard without connections.
    fn default() -> Self {
        Self {
            share_bytes: AUTOMATIC_BYTES_MIN,
            spare_bytes: 0,
            lent_bytes: 0,
            fast_count: 0,
            has_refused: false,
        }
    }
}

impl Queues {
    /// Computes the share. Returns whether it has changed, so that all queues need a review. It
    /// changes in steps, and rises only with `may_rise`, so that reviews are rare.
    pub fn handle_load(&mut self, load: Load, may_rise: bool) -> bool {
        let spare_bytes = (load.unused_bytes >> 2).max(SPARE_BYTES_MIN);
        self.spare_bytes = spare_bytes.div_euclid(load.shard_count);
        let bytes_min = match load.connection_count <= FEW_CONNECTIONS_MAX {
            true => AUTOMATIC_BYTES_MIN,
            false => QUEUE_BYTES_MIN,
        };
        // The first connections do not take the shares of the next, so few need no review.
        let share_count = load.connection_count.max(FEW_CONNECTIONS_MAX);
        let fitting_bytes = (load.unused_bytes >> 3).div_euclid(share_count);
        let target_bytes = match fitting_bytes - (fitting_bytes >> 3) {
            bytes @ AUTOMATIC_BYTES_MIN.. => bytes,
            bytes => bytes.min(CAPPED_SHARE_BYTES_MAX).max(bytes_min),
        };
        let must_fall = self.share_bytes > fitting_bytes.max(bytes_min);
        let is_outgrown = target_bytes > self.share_bytes + (self.share_bytes >> 2);
        let is_changed = must_fall || (may_rise && is_outgrown);
        if is_changed {
            self.share_bytes = target_bytes;
        }
        is_changed
    }

    /// Whether the share is too small for the kernel's automatic sizing.
    #[must_use]
    pub const fn is_capped(&self) -> bool {
        self.share_bytes < AUTOMATIC_BYTES_MIN
    }

    /// Whether the loans need a review.
    #[must_use]
    pub const fn is_short(&self) -> bool {
        self.has_refused || self.lent_bytes > self.spare_bytes
    }

    /// Precedes a review of all queues, of which so many are [fast](Queue::is_fast).
    pub const fn begin_review(&mut self, fast_count: u64) {
        (self.fast_count, self.has_refused) = (fast_count, false);
    }

    /// Sizes a queue by the present share.
    pub fn review(
        &mut self,
        queue: &mut Queue,
        now_ms: u64,
        measure: impl FnOnce() -> Measured,
    ) -> Option<Size> {
        let may_borrow = queue.is_fast(now_ms);
        self.resize(queue, may_borrow, measure)
    }

    /// Lets the queue of a fast sender grow. See [`Queue::handle_read`].
    ///
    /// While clients wait for memory, the broker `is_behind`. It limits the senders then, and
    /// larger queues would only hold more.
    pub fn check(
        &mut self,
        queue: &mut Queue,
        now_ms: u64,
        is_behind: bool,
        measure: impl FnOnce() -> Measured,
    ) -> Option<Size> {
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut queue.checked_ms, now_ms));
        let read_bytes = std::mem::take(&mut queue.read_bytes);
        let is_fast =
            read_bytes.saturating_mul(1000) >= (queue.bytes >> 2).saturating_mul(elapsed_ms);
        if is_fast && !is_behind {
            queue.fast_until_ms = now_ms + FAST_SENDER_MS;
        } else if queue.size != Size::Automatic {
            return None;
        }
        self.resize(queue, true, measure)
    }

    /// Ends the loan of a socket.
    pub fn handle_closed(&mut self, queue: &mut Queue) {
        self.lent_bytes -= std::mem::take(&mut queue.loan_bytes);
    }

    fn resize(
        &mut self,
        queue: &mut Queue,
        may_borrow: bool,
        measure: impl FnOnce() -> Measured,
    ) -> Option<Size> {
        let had_loan = queue.loan_bytes > 0;
        self.handle_closed(queue);
        let share_bytes = self.share_bytes;
        let size = if !may_borrow && self.is_capped() {
            if had_loan {
                queue.loan_bytes = measure().held_bytes.saturating_sub(share_bytes);
            }
            Size::Capped(share_bytes)
        } else {
            let measured = measure();
            // The system's limit may have kept an earlier cap from taking effect.
            queue.bytes = (measured.size_bytes).max(queue.bytes.min(QUEUE_BYTES_DEFAULT));
            let (size, bytes) = self.grow(queue, may_borrow);
            queue.loan_bytes = bytes.max(measured.held_bytes).saturating_sub(share_bytes);
            size
        };
        self.lent_bytes += queue.loan_bytes;
        queue.bytes = match size {
            Size::Automatic => queue.bytes.max(QUEUE_BYTES_DEFAULT),
            Size::Capped(bytes) => bytes,
        };
        (std::mem::replace(&mut queue.size, size) != size).then_some(size)
    }

    /// The next larger size, or else what is available, and the bytes that it counts as.
    fn grow(&mut self, queue: &Queue, may_borrow: bool) -> (Size, u64) {
        let share_bytes = self.share_bytes;
        let fair_bytes = self.spare_bytes.div_euclid(self.fast_count.max(1));
        let fair_bytes = fair_bytes.max(QUEUE_BYTES_DEFAULT - QUEUE_BYTES_MIN);
        let free_bytes = self.spare_bytes.saturating_sub(self.lent_bytes);
        let available_bytes = share_bytes + u64::from(may_borrow) * free_bytes.min(fair_bytes);
        let bytes = queue.bytes.max(QUEUE_BYTES_DEFAULT);
        let is_small = queue.bytes < QUEUE_BYTES_DEFAULT && self.is_capped();
        let wanted_bytes = bytes * if is_small { 1 } else { QUEUE_GROWTH_FACTOR };
        self.has_refused |= may_borrow && wanted_bytes > available_bytes;
        if !is_small && wanted_bytes <= available_bytes {
            (Size::Automatic, wanted_bytes)
        } else {
            let cap_bytes = bytes.clamp(share_bytes, available_bytes);
            (Size::Capped(cap_bytes), cap_bytes)
        }
    }
}
