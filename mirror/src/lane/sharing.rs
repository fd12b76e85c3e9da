//! A lane's part in the reads that it shares with the other lanes of its source. The rule is in
//! `mirror/sharing.rs`.

use std::time::Duration;

use mirror_policy::limits::SHARED_READ_OFFSETS_MIN;
use mirror_policy::time::Now;

use super::Lane;

/// None of this is stored.
#[derive(Debug, Default)]
pub(crate) struct Sharing {
    /// It would read now.
    pub(crate) is_ready: bool,
    /// When the ready lanes at its position stop waiting for others. One of them has this timer.
    pub(crate) wait_until: Option<Duration>,
    /// Lanes ahead have waited for it in vain, and it has read nothing new since.
    pub(crate) is_stalled: bool,
    /// The other lanes that the read which it has requested is for.
    pub(crate) followers: Vec<i32>,
    /// Bytes of records in its last batch.
    pub(crate) record_bytes: usize,
    /// The batches of its last read together have shrunk to half or less.
    pub(crate) is_compressible: bool,
}

/// Lanes with the same position can share a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) first_offset: i64,
    /// The end of the intent that is to be rebuilt; `i64::MAX` for a new batch.
    end_offset: i64,
}

impl Lane {
    /// Lanes with a transform share its cache instead, and one that isolates a refused record would
    /// keep the batches of all others small.
    pub(crate) fn shares_reads(&self) -> bool {
        self.progress.lanes > 1
            && !self.is_transformed
            && !self.key.source.is_retry()
            && self.adaptations.records_max().is_none()
    }

    /// Where it reads next.
    pub(crate) fn position(&self) -> Position {
        let (first_offset, end_offset) = match self.next_rebuild() {
            Some(intent) => (intent.first_offset, intent.end_offset),
            None => (self.first_unread(), i64::MAX),
        };
        Position {
            first_offset,
            end_offset,
        }
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.backlog_batches > 0
            || self.high_watermark - self.position().first_offset >= SHARED_READ_OFFSETS_MIN
    }

    /// Whether it has batches on the link or in the queue for it, and the last has not failed.
    pub(crate) fn is_sending(&self, now: &Now) -> bool {
        let has_failed = self.retry_at.is_some() || self.is_suspect();
        !has_failed && (self.outstanding() > 0 || self.next_to_send(now).is_some())
    }
}
