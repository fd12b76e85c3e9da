//! The limits at which the Kafka API refuses a request or closes a connection.

use daemon_node_base::limit_events::Limit;
use kafka_coordinator::group::limits::GroupLimit;

pub(super) static REQUEST_BYTES: Limit = Limit::new(
    "socket_request_max_bytes",
    "closing connection: request is larger than socket.request.max.bytes",
    "raise it, or lower the client's request size",
);
pub(super) static REQUEST_MEMORY: Limit = Limit::new(
    "request_memory",
    "closing connection: too little memory is free for the response to a large Produce request",
    "lower the client's request size, or raise `memory`",
);
pub(super) static REQUEST_ELEMENTS: Limit = Limit::new(
    "request_elements",
    "closing connection: request has too many elements for the memory limit",
    "raise `memory`",
);
pub(super) static UNSUPPORTED_VERSION: Limit = Limit::new(
    "unsupported_version",
    "closing connection: unsupported API version",
    "upgrade the client or change its protocol version setting",
);
pub(super) static INVALID_REQUEST: Limit = Limit::new(
    "invalid_request",
    "closing connection: failed to decode request",
    "check the client's port and security.protocol",
);
pub(super) static PRODUCE: Limit = Limit::new(
    "produce_refused",
    "a batch of a Kafka producer was refused or timed out",
    "the broker's log names the topic and the error",
);
pub(super) static TOPIC_NOT_CREATED: Limit = Limit::new(
    "topic_not_created",
    "a Kafka client needs a topic that does not exist and is not created automatically",
    "the broker's log names the topic; create it, or correct the client",
);
pub(super) static SLOW_REQUEST: Limit = Limit::new(
    "slow_request",
    "closing connection: timeout reading a request that holds shared memory",
    "check the client's link or raise `memory`",
);
pub(super) static UNREAD_RESPONSES: Limit = Limit::new(
    "unread_responses",
    "closing connection: timeout waiting for the client to read its responses",
    "the timeout is fixed, check the client and its link",
);
pub(super) static PENDING_GROUP_REQUEST: Limit = Limit::new(
    "pending_group_request",
    "closing connection: pending group request holds memory that others need",
    "raise `memory`",
);
/// Counts connections closed after `connections.max.idle.ms`.
pub static IDLE_CONNECTION: Limit = Limit::new(
    "connections_max_idle_ms",
    "closing connection: idle timeout",
    "clients reconnect when needed, or raise connections.max.idle.ms",
);
pub(super) static FETCH_SESSIONS: Limit = Limit::new(
    "fetch_sessions",
    "fetch session refused or closed: the consumer falls back to full fetches",
    "raise `memory` (partitions) or `shards` (1,000 sessions each)",
);
static GROUP_MEMORY: Limit = Limit::new(
    "group_memory",
    "group request refused: the memory for groups is exhausted",
    "delete unused groups or raise `memory`",
);
static GROUP_EVICTED: Limit = Limit::new(
    "group_evicted",
    "the memory for groups is nearly full: deleting the oldest unused groups with generated ids",
    "give the program a fixed group.id, or raise `memory`",
);
static GROUP_COUNT: Limit = Limit::new(
    "group_count",
    "group request refused: too many groups, members or offsets",
    "the limits are fixed, delete unused groups or lower offsets.retention.minutes",
);
static GROUP_REQUEST_SIZE: Limit = Limit::new(
    "group_request_size",
    "group request refused: a name, the member metadata or the commit is too large",
    "the limits are fixed, use shorter names or fewer topics per group",
);
static OFFSET_METADATA: Limit = Limit::new(
    "offset_metadata",
    "offset commit refused: its metadata is too long",
    "the limit is fixed at 4096, commit shorter metadata",
);
static SESSION_TIMEOUT: Limit = Limit::new(
    "group_session_timeout",
    "join refused: session timeout out of range",
    "change the client's session.timeout.ms, or group.min.session.timeout.ms or \
     group.max.session.timeout.ms",
);
static GROUP_APPENDS: Limit = Limit::new(
    "group_appends",
    "group request refused: too many commits wait for the disk (backpressure)",
    "commit less often, check the disk or raise `memory`",
);

/// Exports the counters of these limits.
pub(super) fn register() {
    let all = [
        &REQUEST_BYTES,
        &REQUEST_MEMORY,
        &REQUEST_ELEMENTS,
        &UNSUPPORTED_VERSION,
        &INVALID_REQUEST,
        &PRODUCE,
        &TOPIC_NOT_CREATED,
        &SLOW_REQUEST,
        &UNREAD_RESPONSES,
        &PENDING_GROUP_REQUEST,
        &IDLE_CONNECTION,
        &FETCH_SESSIONS,
        &GROUP_MEMORY,
        &GROUP_EVICTED,
        &GROUP_COUNT,
        &GROUP_REQUEST_SIZE,
        &OFFSET_METADATA,
        &SESSION_TIMEOUT,
        &GROUP_APPENDS,
    ];
    all.into_iter().for_each(Limit::register);
}

/// The counter and warning for a limit of the group coordinator.
pub(super) fn of_group(limit: GroupLimit) -> &'static Limit {
    match limit {
        GroupLimit::Memory => &GROUP_MEMORY,
        GroupLimit::Evicted => &GROUP_EVICTED,
        GroupLimit::Count => &GROUP_COUNT,
        GroupLimit::RequestSize => &GROUP_REQUEST_SIZE,
        GroupLimit::OffsetMetadata => &OFFSET_METADATA,
        GroupLimit::SessionTimeout => &SESSION_TIMEOUT,
        GroupLimit::AppendsInFlight => &GROUP_APPENDS,
    }
}
