//! When the cursors of sessions are stored although they have got no message.

use crate::limits::{CHECKPOINT_BYTES, CHECKPOINT_BYTES_PER_SESSION};

/// Bytes that a shard reads before it reports them to all shards.
const REPORTED_BYTES: u64 = CHECKPOINT_BYTES >> 1;

/// The bytes that the sessions of one shard would have to read again after a crash.
#[derive(Debug, Default)]
pub struct Checkpoints {
    unreported_bytes: u64,
    unsaved_bytes: u64,
}

impl Checkpoints {
    /// This shard has read the log for subscribers. Returns the bytes to report to all shards.
    pub fn handle_read(&mut self, bytes: u64) -> Option<u64> {
        self.unreported_bytes += bytes;
        (self.unreported_bytes >= REPORTED_BYTES)
            .then(|| std::mem::take(&mut self.unreported_bytes))
    }

    /// Takes such a report. Returns whether all cursors are to be stored now.
    pub fn handle_report(&mut self, bytes: u64, session_count: u64) -> bool {
        self.unsaved_bytes += bytes;
        let is_due = self.unsaved_bytes
            >= CHECKPOINT_BYTES.max(session_count * CHECKPOINT_BYTES_PER_SESSION);
        if is_due {
            self.unsaved_bytes = 0;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::Checkpoints;

    /// The number of checkpoints in 64 MiB.
    fn count(read_bytes: u64, session_count: u64) -> usize {
        let mut checkpoints = Checkpoints::default();
        let reads = 0..(64_u64 << 20).div_euclid(read_bytes);
        let due = reads.filter(|_| {
            let report = checkpoints.handle_read(read_bytes);
            report.is_some_and(|bytes| checkpoints.handle_report(bytes, session_count))
        });
        due.count()
    }

    #[test]
    fn checkpoints_follow_the_bytes_and_are_rarer_for_many_sessions() {
        assert_eq!([count(256, 1), count(1 << 20, 1)], [64, 64]);
        assert_eq!([count(4096, 2048), count(4096, 8192)], [8, 2]);
    }
}
