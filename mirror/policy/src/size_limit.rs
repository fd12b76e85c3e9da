//! The largest batch that a target takes, as learned from its refusals.
//!
//! Invariants        1. the ceiling is below the smallest refused batch, and at least half of it.
//!                   2. a single record that is refused lowers nothing. 3. larger batches are tried
//!                   again once the accepted ones have paid for another refusal.

use crate::limits::SIZE_PROBE_SHARE;

/// What is known of a target that has refused a batch for its size.
#[derive(Clone, Copy, Debug)]
pub struct SizeLimit {
    ceiling_bytes: usize,
    /// The largest batch that it has accepted since it last refused one of that size.
    accepted_bytes: usize,
    /// The batch whose refusal has set the ceiling.
    refused_bytes: usize,
    /// Bytes that it must accept before the ceiling rises.
    unpaid_bytes: usize,
}

impl Default for SizeLimit {
    fn default() -> Self {
        Self {
            ceiling_bytes: usize::MAX,
            accepted_bytes: 0,
            refused_bytes: 0,
            unpaid_bytes: 0,
        }
    }
}

impl SizeLimit {
    /// The most bytes of a new batch.
    #[must_use]
    pub const fn ceiling_bytes(&self) -> usize {
        self.ceiling_bytes
    }

    /// A batch of several records was too large.
    pub fn handle_refused(&mut self, bytes: usize) {
        if self.accepted_bytes >= bytes {
            // The limit has been lowered.
            self.accepted_bytes = 0;
        }
        let ceiling_bytes = self.accepted_bytes.max(bytes >> 1);
        if ceiling_bytes < self.ceiling_bytes {
            (self.ceiling_bytes, self.refused_bytes) = (ceiling_bytes, bytes);
            self.unpaid_bytes = bytes.saturating_mul(SIZE_PROBE_SHARE);
        }
    }

    /// A single record was too large. If it explains the last refusal, the ceiling rises at once.
    pub fn handle_oversized_record(&mut self, bytes: usize) {
        if bytes <= self.refused_bytes {
            self.unpaid_bytes = 0;
        }
    }

    /// A batch was stored. Only one that the ceiling has limited raises it.
    pub fn handle_accepted(&mut self, bytes: usize) {
        self.accepted_bytes = self.accepted_bytes.max(bytes);
        self.unpaid_bytes = self.unpaid_bytes.saturating_sub(bytes);
        if self.unpaid_bytes == 0 {
            self.ceiling_bytes = self.ceiling_bytes.max(bytes.saturating_mul(2));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SizeLimit;

    const BATCH_BYTES: usize = 1_000_000;

    /// Sends a backlog in batches that nearly fill the ceiling; returns the refused bytes.
    fn send(limit: &mut SizeLimit, mut backlog_bytes: usize, centre_bytes: usize) -> usize {
        let mut refused_bytes = 0;
        while backlog_bytes > 0 {
            let bytes = limit.ceiling_bytes().min(BATCH_BYTES) - 100;
            if bytes > centre_bytes {
                limit.handle_refused(bytes);
                refused_bytes += bytes;
            } else {
                limit.handle_accepted(bytes);
                backlog_bytes = backlog_bytes.saturating_sub(bytes);
            }
        }
        refused_bytes
    }

    #[test]
    fn any_limit_is_learned_cheaply_and_followed_in_both_directions() {
        for centre_bytes in (5_000..900_000).step_by(37_003) {
            let mut limit = SizeLimit::default();
            assert!(send(&mut limit, 1, centre_bytes) < 2 * BATCH_BYTES);
            assert!(limit.ceiling_bytes() >= centre_bytes >> 1);
            assert!(send(&mut limit, 500_000_000, centre_bytes) < 5_000_000);
            assert_eq!(
                send(&mut limit, 300 * centre_bytes + (4 << 20), usize::MAX),
                0
            );
            assert!(limit.ceiling_bytes() >= BATCH_BYTES, "{centre_bytes}");
            assert!(send(&mut limit, 1, centre_bytes) < 2 * BATCH_BYTES);
        }
    }

    #[test]
    fn a_record_that_has_caused_the_refusals_leaves_no_ceiling() {
        // It compresses well, and the centre applies its limit after decompression.
        let mut limit = SizeLimit::default();
        for bytes in [32_000, 16_000, 8_000] {
            limit.handle_refused(bytes);
        }
        limit.handle_oversized_record(5_000);
        send(&mut limit, 2 * BATCH_BYTES, usize::MAX);
        assert!(limit.ceiling_bytes() >= BATCH_BYTES);
    }
}
