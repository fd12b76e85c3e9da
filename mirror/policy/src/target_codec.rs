//! Whether a target's `compression.type` allows batches with more than 1 MB of records.
//!
//! Few sites may describe their targets, so a lane reads one of its batches back.

use std::time::Duration;

use kafka_lite::record_batch::Compression;

/// A shorter backlog is not worth the download of a batch.
pub const BACKLOG_BATCHES_MIN: i64 = 4;

/// After a request without a response.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// For how long a result counts.
const LIFETIME: Duration = Duration::from_secs(7 * 86_400);

/// What a lane knows of the codec in which its target stores batches.
#[derive(Debug, Default)]
pub struct TargetCodec {
    request_at: Duration,
    allows_large_batches: bool,
}

impl TargetCodec {
    /// Whether a batch is to be read back.
    #[must_use]
    pub fn is_due(&self, now: Duration) -> bool {
        self.request_at <= now
    }

    /// The fetch was sent.
    pub fn handle_requested(&mut self, now: Duration) {
        self.request_at = now + RETRY_INTERVAL;
    }

    /// `stored` is `None` if the centre does not return the batch.
    ///
    /// A target that decompresses would refuse large batches. Apache Kafka writes zstd without the
    /// content size, and kafka-python up to 2.3.0 reads only 1 MiB of such a batch.
    pub fn handle_response(
        &mut self,
        now: Duration,
        sent: Compression,
        stored: Option<Compression>,
    ) {
        self.request_at = now + LIFETIME;
        self.allows_large_batches =
            stored == Some(sent) || !matches!(stored, Some(Compression::Zstd | Compression::None));
    }

    /// False until the first response.
    #[must_use]
    pub const fn allows_large_batches(&self) -> bool {
        self.allows_large_batches
    }
}
