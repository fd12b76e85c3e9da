//! Bounds of connections: unit, reason, and what happens when one is reached. Those of a request's
//! content are in [`http_api::limits`].

use std::time::Duration;

use daemon_node_base::limit_events::Limit;

/// Bytes of a request line with its headers, as in nginx. A browser also sends the cookies of other
/// programs on the gateway. Only a connection with such a head grows its buffer. Above it: 431.
pub(crate) const HEAD_BYTES_MAX: usize = 32 * 1024;

/// Bytes of one read from a socket, and of the buffer that an idle connection keeps for it.
pub(crate) const READ_BUFFER_BYTES: usize = 4 * 1024;

/// Full reads of one connection after which other tasks get a turn.
pub(crate) const FULL_READS_PER_TURN: u32 = 16;

/// Bytes of a response that are copied for a write that has to wait. The rest follows later.
pub(crate) const WRITE_COPY_BYTES: usize = 8 * 1024;

/// Bytes of a body that is read before memory is reserved: it is part of a connection's plan.
pub(crate) const SMALL_BODY_BYTES: usize = 8 * 1024;

/// Memory that a larger body of unknown length waits for. It holds Telegraf's compressed batch.
pub(crate) const CHUNKED_BODY_BYTES: usize = 640 * 1024;

/// Memory for one part of a large request: its inflated text and its batches.
pub(crate) const PART_BYTES: usize = 4864 * 1024;

/// Time that a body waits for that memory. Short, because a huge request of another protocol may be
/// first in the queue and wait for the body's own. After it: 503.
pub(crate) const PARTS_TIMEOUT: Duration = Duration::from_secs(5);

/// Memory counted for each batch of a request beside its bytes: its future and its queue entries.
pub(crate) const BATCH_OVERHEAD_BYTES: usize = 512;

/// Memory counted for each record of a request: its place, and its entry in a v2 response.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 72;

/// Time for a request's head, from its first byte or from the connection's start. After it: 408.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for a body. After it: 408.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Bytes of a body after which that time starts again, unless other bodies wait for memory. This
/// allows a link of 9 kbit/s.
pub(crate) const BODY_PROGRESS_BYTES: usize = 64 * 1024;

/// Time without a byte of a large body while other requests wait for its memory. After it: 408.
pub(crate) const BODY_PAUSE_MAX: Duration = Duration::from_secs(3);

/// Time that a request waits for memory. After it: 503.
pub(crate) const MEMORY_TIMEOUT: Duration = Duration::from_secs(20);

/// Time between two requests; above the 90 s of Go's and many other clients, so that they close
/// first. After it the connection is closed.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Time for which a client may read nothing of a response. After it the connection is closed.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for which input is discarded after the last response. Closing a socket with unread input
/// resets it, and a client that is still sending would not see why it was refused.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for a commit; Kafka's `request.timeout.ms`. After it: 504.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Time that a request waits for its partition to have a leader: one failover. After it: 503.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a partition that was not ready, or an uncommitted batch, is checked again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Time for a node to catch up with the controller before it says that a topic does not exist.
/// After it the response is 503.
pub(crate) const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Time of one wait for records at a leader. The reader then checks its client and its rights.
pub(crate) const WAIT_STEP: Duration = Duration::from_secs(1);

/// Time after which a silent event stream repeats its id, so that proxies keep it open.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// Event streams of one shard, or half of its planned connections if that is more. Above it: 503.
pub(crate) const EVENT_STREAMS_MIN: u64 = 32;

pub(crate) static REQUEST: Limit = Limit::new(
    "http_request",
    "refusing an HTTP request that is malformed, too slow, too large or for an unknown topic",
    "the response and the broker's log have the cause; correct the client",
);
pub(crate) static WRITE_FAILED: Limit = Limit::new(
    "http_write_failed",
    "the records of an HTTP request were not stored, or may not be",
    "the response and the broker's log have the cause",
);
pub(crate) static READ_FAILED: Limit = Limit::new(
    "http_read_failed",
    "failed to read records for an HTTP client",
    "the response and the broker's log have the cause",
);
pub(crate) static UNREAD_RESPONSE: Limit = Limit::new(
    "http_unread_response",
    "closing an HTTP connection whose client does not read",
    "check the client and its network",
);
