//! Bounds of logins and of the audit topic: unit, reason, and what happens when one is reached.

use std::time::Duration;

use daemon_node_base::limit_events::Limit;

/// Memory of a TLS handshake whose input stays below `TLS_SMALL_HANDSHAKE_BYTES`, in bytes. One
/// with more input counts against [`LOGINS_MAX`] too.
pub(crate) const HANDSHAKE_MEMORY_BYTES: u64 = 24 * 1024;

/// TLS handshakes may take `memory` divided by this. Further connections wait and are not read.
pub(crate) const HANDSHAKE_MEMORY_DIVISOR: u64 = 6;

/// Time for a TLS handshake; a microcontroller may compute for more than ten seconds. After it the
/// connection is closed.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Logins in progress in the whole process. Each may buffer about 80 KiB, so all take 10 MiB at
/// most. Further connections wait and are not read.
pub(crate) const LOGINS_MAX: usize = 128;

/// Logins in progress that a shard allows however many shards there are. It takes as many addresses
/// to stall them all.
pub(crate) const LOGINS_PER_SHARD_MIN: usize = 32;

/// Logins in progress that come from one address. With the delay of 3 s, one address gets about
/// ten guesses a second. Further connections wait.
pub(crate) const LOGINS_PER_ORIGIN_MAX: usize = 32;

/// Passwords that a shard gives to its hashing thread at once, each from another address. The
/// others wait in the order of login slots, since the thread's own queue is first in, first out.
pub(crate) const HASHES_MAX: usize = 2;

/// Connections that may be open before their login, however low the limit on all connections is: a
/// client opens several at once. Above it, one is evicted.
pub(crate) const PLACES_MIN: u64 = 16;

/// Pause while a new connection waits for an evicted one to end.
pub(crate) const EVICTION_WAIT: Duration = Duration::from_millis(1);

/// Such pauses for one connection. After them it is refused.
pub(crate) const EVICTION_WAIT_STEPS: u32 = 20;

/// Time for a new connection to send its first byte, then the first one after its TLS handshake,
/// then for its SASL exchange. After it the connection is closed.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Time that a connection waits for its turn to log in; clients give up after as long. After it the
/// connection is closed.
pub(crate) const LOGIN_QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// A wait for a turn that is counted for the verdict. Many devices give up after twice as long.
pub(crate) const LOGIN_WAIT_REPORTED: Duration = Duration::from_secs(5);

/// Topics of a connection for which the decision of the ACLs is remembered. Others are looked up in
/// the index each time.
pub(crate) const REMEMBERED_TOPICS_MAX: usize = 16;

/// Certificates of a client that are named in its will and to the MQTT home, 32 bytes each. The
/// revocation of a further one closes its connection, but leaves a will that is already waiting.
pub(crate) const CHAIN_FINGERPRINTS_MAX: usize = 8;

/// Time after a start for which clients of a secured listener wait in its backlog while the node
/// catches up with the controller. After it they are closed, so that they try another node.
pub const CATCH_UP_GRACE: Duration = Duration::from_secs(3);

/// Bytes of audit records in one batch. The rest follows in the next.
pub(crate) const AUDIT_BATCH_BYTES_MAX: usize = 256 * 1024;

/// Pause after an audit batch, so that a stream of events costs the disk few flushes.
pub(crate) const AUDIT_BATCH_PAUSE: Duration = Duration::from_millis(200);

/// Pause after an audit batch or the addresses of the listeners could not be stored.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time that a stop waits for the last audit records. After it they are lost, and the log says so.
pub(crate) const AUDIT_STOP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) static LOGIN_FAILED: Limit = Limit::new(
    "login_failed",
    "refusing a login",
    "check the client's credentials; the topic __sluice_audit has the attempts",
);
pub(super) static LOGIN_QUEUE: Limit = Limit::new(
    "login_queue",
    "closing a connection: too many logins are in progress",
    "the limit is fixed, look for clients that fail or stall their logins",
);
pub(super) static LOGIN_WAIT: Limit = Limit::new(
    "login_wait",
    "a client has waited 5 s for its turn to log in",
    "if it persists, look for clients that fail or stall their logins; \
     for handshakes, raise `memory`",
);
pub(super) static TLS_HANDSHAKE: Limit = Limit::new(
    "tls_handshake",
    "closing a connection: the TLS handshake failed",
    "check the client's TLS settings, the certificates and the clocks",
);
pub(super) static ACCESS_DENIED: Limit = Limit::new(
    "access_denied",
    "denying an operation",
    "if it is legitimate, allow it with `sluice acl create`; a client without a login needs one, \
     or sudo",
);
pub(super) static CONNECTIONS_PER_USER: Limit = Limit::new(
    "connections_per_user",
    "closing a connection: its user has too many",
    "raise max.connections.per.user, or run `sluice user disconnect`",
);
/// A client of a secured listener came before the node had the current users and ACLs.
pub static NOT_CAUGHT_UP: Limit = Limit::new(
    "not_caught_up",
    "closing a connection: this node has not caught up with the controller since its start",
    "start the other nodes, or recover this one through admin.listen",
);
/// A client of a secured listener asked a node without a quorum for an administrative change.
pub static CHANGE_WITHOUT_QUORUM: Limit = Limit::new(
    "change_without_quorum",
    "refusing an administrative change: this node cannot confirm users and ACLs with a majority",
    "use another node; to recover or promote this one, use admin.listen",
);
pub(super) static CLIENT_DENIED: Limit = Limit::new(
    "client_denied",
    "no ACL allows an operation of a Kafka, MQTT or HTTP client",
    "if the operation is legitimate, allow it with `sluice acl create`; a client without a login \
     needs one, or sudo",
);
pub(super) static AUDIT_APPEND: Limit = Limit::new(
    "audit_append",
    "failed to store audit records; they wait in memory",
    "check the disk and the cluster",
);
pub(super) static QUOTA: Limit = Limit::new(
    "quota",
    "throttling a client that exceeds its quota",
    "raise its producer_byte_rate or consumer_byte_rate",
);

/// Bytes of `memory` for each topic, and each quota of a user, that `/metrics` shows. While a
/// scrape is built, a topic takes up to 3 KiB.
const MEMORY_BYTES_PER_SERIES: u64 = 256 << 10;

/// Series of one metric of topics or users. The smallest of any more are only counted.
pub fn series_max(process: &daemon_node::shard::Process) -> usize {
    let count = process.memory_bytes.div_euclid(MEMORY_BYTES_PER_SERIES);
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// Exports all counters, so that they start at 0.
pub(super) fn register() {
    let all = [
        &LOGIN_FAILED,
        &LOGIN_QUEUE,
        &LOGIN_WAIT,
        &TLS_HANDSHAKE,
        &ACCESS_DENIED,
        &CONNECTIONS_PER_USER,
        &NOT_CAUGHT_UP,
        &CHANGE_WITHOUT_QUORUM,
        &CLIENT_DENIED,
        &AUDIT_APPEND,
        &QUOTA,
    ];
    all.into_iter().for_each(Limit::register);
}

/// Read buffer of a busy connection in bytes, and the largest frame that is read without a buffer
/// of its own. Larger frames wait for memory first.
pub const READ_BUFFER_BYTES: usize = 16 * 1024;

/// Memory counted per request beside its frame, in bytes: decoded form, response head, bookkeeping.
pub const REQUEST_OVERHEAD_BYTES: u64 = 2 * 1024;

/// Time that unanswered requests of a client that closed its side may still take.
pub const EOF_GRACE: Duration = Duration::from_secs(10);
