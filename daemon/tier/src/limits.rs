//! Limits of the tier service, each with its reason.

use std::time::Duration;

/// Threads of a shard for requests, started when needed: uploads, claims and the state never wait
/// for one that a reader has taken.
pub(crate) const THREADS: usize = tier::limits::DOWNLOADS + SEARCHES + 3;

/// Searches by time of one shard at a time, each with one block in memory. Later ones wait.
pub(crate) const SEARCHES: usize = 4;

/// Those of one topic.
pub(crate) const SEARCHES_PER_TOPIC: usize = 2;

/// Whoever waits for a search that has run this long gets a retriable error. The search continues.
pub(crate) const SEARCH_PATIENCE: Duration = Duration::from_secs(8);

/// Results that are kept for the next attempt of such callers. The oldest is dropped.
pub(crate) const SEARCH_RESULTS_MAX: usize = 64;

/// Largest ranged GET.
pub(crate) const DOWNLOAD_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How often downloads that wait for memory look for idle blocks.
pub(crate) const DOWNLOAD_TICK: Duration = Duration::from_millis(250);

/// The tier's memory is divided into so many parts. The rest of them is for zstd, reads of the
/// local log and connections.
pub(crate) const MEMORY_PARTS: usize = 24;
/// For the object that is uploaded.
pub(crate) const UPLOAD_PARTS: usize = 7;
/// For downloaded blocks.
pub(crate) const CACHE_PARTS: usize = 9;

/// Footers of one shard, which get one part. They are searched one by one.
pub(crate) const FOOTERS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How often partitions with records to upload are examined.
pub(crate) const BUSY_TICK: Duration = Duration::from_secs(1);

/// How often the others are, for retention.
pub(crate) const IDLE_TICK: Duration = Duration::from_secs(10);

/// How often a member checks whether it has become the controller.
pub(crate) const CONTROLLER_TICK: Duration = Duration::from_secs(2);

/// How long a comparison waits for logs without a leader.
pub(crate) const LEADERS_PATIENCE: Duration = Duration::from_secs(10);

/// Time for another node to respond to a call that needs no request to the bucket.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a command checks what it waits for on this node.
pub(crate) const POLL_TICK: Duration = Duration::from_millis(50);

/// How long an admin request waits for a command; less than it waits for a shard.
pub(crate) const JOB_WAIT: Duration = Duration::from_secs(2);

/// How often, and after which pause, `sluice tier claim` repeats a claim that was overtaken.
pub(crate) const FORCED_CLAIM_RETRIES: (u32, Duration) = (4, Duration::from_millis(500));

/// How often a flush asks the leaders.
pub(crate) const FLUSH_TICK: Duration = Duration::from_millis(250);

/// A flush gives up after so long without progress: if it knows why, and if not.
pub(crate) const FLUSH_PATIENCE: (Duration, Duration) =
    (Duration::from_secs(10), Duration::from_secs(900));

/// Mirrors and transforms store their positions every five seconds. A flush waits for that.
pub(crate) const CURSOR_DELAY: Duration = Duration::from_secs(6);

/// Flushes that the controller remembers. An older one has its state saved once more.
pub(crate) const FLUSHES_MAX: usize = 16;

/// First pause after a failure. It doubles up to `upload.interval`, within [`BACKOFF_MAX`].
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// Bounds of the longest pause.
pub(crate) const BACKOFF_MAX: (Duration, Duration) =
    (Duration::from_secs(2), Duration::from_secs(300));

/// Assumed cost of an attempt that the store refuses: a TLS handshake and a request. The pauses of
/// a standing refusal grow until they pay for it, to 24 minutes.
pub(crate) const REFUSED_ATTEMPT_BYTES: u64 = 8 << 10;

/// An upload that takes longer halves the size of objects; one of half that time doubles it.
pub(crate) const UPLOAD_TIME: Duration = Duration::from_secs(30);

/// One request takes at most so many seconds of a limited rate.
pub(crate) const REQUEST_SECONDS: u64 = 2;

/// One request takes at most this fraction of a monthly cap, like a mirror's batch.
pub(crate) const MONTH_FRACTION: u64 = 64;

/// Uploads try a shared link this long after it opens, so that a busy mirror comes first.
pub(crate) const LINK_COURTESY: Duration = Duration::from_millis(50);

/// After waiting this long for the link, a read fails, and uploads no longer hold back appends.
pub(crate) const LINK_PATIENCE: Duration = Duration::from_secs(5);

/// A deleted topic's prefix is listed once more after this time, for uploads that were in flight.
pub(crate) const PURGE_DELAY: Duration = Duration::from_secs(120);

/// A log line about a failure is repeated at most so often. A failed download is reported so long.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How long the uploads of a shard wait for one partition's note.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
