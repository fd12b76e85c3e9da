//! Bounds and intervals of the links between nodes, each with its reason.

use std::time::Duration;

/// Time for a TCP connection to be established. It covers one lost SYN; a new attempt then finds a
/// healed network sooner than TCP's own backoff would.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for preamble, TLS handshake and greeting together. The connection is closed after it.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connections of one shard that have not proved the secret. Above it, one is evicted.
pub(super) const HANDSHAKES_MAX: usize = 128;

/// TLS handshakes of one address on one shard. One with a wrong secret counts until its penalty has
/// passed. Further connections wait.
pub(super) const HANDSHAKES_PER_ORIGIN_MAX: usize = 64;

/// Connections that a starting node serves, each by a thread. Above it, one is evicted.
pub(super) const VISITORS_MAX: usize = 32;

/// Pause after the first failed attempt to connect; it doubles with each further one.
pub(super) const REDIAL_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Longest pause between attempts to connect. A node that starts connects by itself, so this only
/// bounds the time to notice a healed network.
pub(super) const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Pause after the other end has answered and is not the node that was wanted, or has refused. An
/// operator has to act, and each attempt costs a handshake.
pub(super) const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// Time for which beats may stay unacknowledged by TCP. A new connection is then faster than
/// retransmission, whose intervals double.
pub(super) const BEAT_UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(2);

/// The same for the other lanes, which a slow disk at the receiver may block for a while.
pub(super) const LANE_UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(30);

/// Time after which a link that carries no beat is closed: its sender may have lost power.
pub(super) const BEAT_LINK_IDLE_MAX: Duration = Duration::from_secs(30);

/// Time between two reports of a shard that its journal makes progress.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Time without such a report after which the node sends no beats, so that others take over. SD
/// cards pause for a second or two in normal operation.
pub(super) const STALL_MAX: Duration = Duration::from_secs(4);

/// How long a new link waits for its sender's first beat, and for the links in the other direction.
pub(super) const LINK_SETUP_WAIT: Duration = Duration::from_secs(1);

/// Time between checks of a condition that another thread may change.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Time for a name server to respond before the other known addresses are tried.
pub(super) const LOOKUP_WAIT: Duration = Duration::from_millis(300);

/// The same for a start that knows no other address, and then fails. It outlasts two silent name
/// servers with the C library's defaults.
pub(super) const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(30);

/// Pause before `sluice.addresses` is written again after an error, as on a full disk.
pub(super) const ADDRESSES_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// Pause between two greetings of a seed while a node is missing. Each costs a handshake.
pub(super) const SEED_SEARCH_PAUSE: Duration = Duration::from_secs(5);

/// Bytes of a link's read buffer: one TLS record. Larger frames are read into their own buffers.
pub(super) const READ_BUFFER_BYTES: usize = 16 * 1024;

/// Bytes of batches in one write to a peer at most. Larger writes would only delay other groups.
pub(super) const WRITE_BYTES_MAX: usize = 1024 * 1024;

/// Announcements in one write, so that votes do not wait behind thousands of them.
pub(super) const ANNOUNCEMENTS_PER_WRITE_MAX: usize = 256;

/// Bytes that a call or a received frame counts beyond its size, for its task or its entries.
pub(super) const FRAME_OVERHEAD_BYTES: usize = 512;

/// How long a forwarded append waits for its partition to have a leader: one failover after a
/// silent node.
pub(super) const LEADER_WAIT: Duration = Duration::from_secs(5);

/// Time after which the outcome of a forwarded append is unknown; Kafka's `request.timeout.ms`.
pub(super) const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for handing over leaderships at shutdown; the remaining ones fail over. The whole shutdown
/// has 8 s.
pub(super) const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Partitions that the health report lists by name for each problem; it counts all.
pub(super) const LISTED_PARTITIONS_MAX: usize = 100;

/// Empty queues of forwarded batches that a shard keeps. A new one costs a task and its buffers.
pub(super) const IDLE_FORWARD_QUEUES_MAX: usize = 128;

/// A queue that has taken more batches since it was last empty may have grown, and is not kept.
pub(super) const IDLE_FORWARD_BATCHES_MAX: usize = 16;
