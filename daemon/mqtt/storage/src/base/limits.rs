//! Bounds of the MQTT front end: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// A client above its quota is not read, in steps of this length: shorter than the shortest keep
/// alive, which starts again at each.
pub const MQTT_THROTTLE_STEP: Duration = Duration::from_millis(500);

/// Bytes that are read ahead of what can be taken: a client that waits for acknowledgements sends
/// PINGREQ, which must be seen. A larger packet waits for the memory of a request first.
pub const MQTT_READ_AHEAD_BYTES: usize = backpressure::limits::READ_AHEAD_BYTES;

/// Bytes that wait for an MQTT client which does not read. Beyond it the connection closes.
pub const MQTT_SEND_BYTES_MAX: usize = 512 * 1024;

/// Batches in flight from which a shard of a large node lets the next one grow: one for the commit
/// that is being written, and one for the next.
pub const MQTT_LINGER_BATCHES_MIN: usize = 2;

/// Longest wait of that batch and its live deliveries, to within a tick of the timer.
pub const MQTT_LINGER_MAX: Duration = Duration::from_millis(1);

/// Bytes of one batch of MQTT messages.
pub const MQTT_SHARED_BATCH_BYTES: usize = daemon_node_base::limits::JOINED_BATCH_BYTES;

/// Batches for which a shard keeps its tables after a burst.
pub const MQTT_SPARE_BATCHES: usize = 256;

/// A payload up to this size fits every topic whose `max.message.bytes` nobody has chosen.
pub(crate) const MQTT_ORDINARY_PAYLOAD_BYTES: usize = 256 * 1024;

/// Memory counted per MQTT message in flight beside topic and payload, in bytes.
pub const MQTT_MESSAGE_OVERHEAD_BYTES: u64 = 512;

/// Pause before a partition that could not be read is tried again for an MQTT subscriber: an error
/// of the disk may pass.
pub const MQTT_UNREADABLE_PAUSE: Duration = Duration::from_secs(5);

/// Longest time that a read for an MQTT subscriber waits for something new before it asks again.
pub(crate) const MQTT_FETCH_WAIT: Duration = Duration::from_secs(60);

/// Time from a change of a session's cursors until they are stored. A crash in between sends what
/// was acknowledged meanwhile again.
pub const MQTT_CURSOR_SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// For so many bytes of a shard's plan for MQTT, one more client may connect, subscribe, disconnect
/// or have its cursors stored at the same time. That is about 700 at 130 MB, at up to 7 kB each.
pub const MQTT_PLAN_BYTES_PER_TURN: u64 = 24 * 1024;

/// Partitions of a subscriber that may be parked for its send window. It visits each when it
/// resumes. One with more has paid for a task with their prices.
pub const MQTT_PARKED_PARTITIONS_MAX: usize = 8;

/// Longest time for which a client that connects, subscribes or disconnects keeps others waiting.
pub const MQTT_TURN_TIME_MAX: Duration = Duration::from_secs(1);

/// Time between two samples of the backlog of a subscriber that lags.
pub const MQTT_LAG_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Memory in bytes of an unacknowledged delivery, at its connection and in its session. The shared
/// send window has as many places as fit a shard's plan for MQTT.
pub const MQTT_IN_FLIGHT_BYTES: u64 = 128;

/// Unacknowledged messages of a subscriber while memory is short, and all subscribers of its shard
/// together have as many as an eighth of the shared send window.
pub const MQTT_RATIONED_WINDOW: usize = 4;

/// Bytes of messages that a shard has read for others, and they have not routed yet. Beyond it the
/// next read waits.
pub const MQTT_DISPATCHED_BYTES_MAX: usize = 1024 * 1024;

/// Memory in bytes of another shard's filter, whose text is shared. These take up to half of a
/// shard's plan for MQTT; a shard with further filters gets every record.
pub const MQTT_INTEREST_BYTES: u64 = 80;

/// Reads of other shards that are kept for subscribers which could not take them at once.
pub(crate) const MQTT_SELECTIONS_MAX: usize = 256;

/// Bytes of these reads, beside the newest. The oldest are dropped, and read again if needed.
pub(crate) const MQTT_SELECTIONS_BYTES_MAX: usize = 512 * 1024;

/// Time for which the record of a client's return may wait for a flush, such as that of its first
/// message. After it, the record gets a flush of its own.
pub(crate) const MQTT_RETURN_SAVE_DELAY: Duration = Duration::from_millis(200);

/// Messages at the start of a read that are all needed. The rest is then decoded without a match,
/// so that the read can be shared.
pub(crate) const MQTT_DENSE_MESSAGES_MIN: usize = 32;

/// Bytes that are read at once for all subscribers of a partition.
pub const MQTT_FEED_BYTES: usize = 256 * 1024;

/// Bytes that are read for a lagging subscriber whose next messages are far apart.
pub const MQTT_SPARSE_READ_BYTES: usize = 1024;

/// Records routed plus messages sent before sockets and disk get a turn: some milliseconds.
pub const MQTT_FEED_WORK_PER_TURN: usize = 4096;

/// Longest pause of a publisher while delivery is late, so that a slow disk or a flood from Kafka
/// producers does not stop it.
pub const MQTT_PUBLISHER_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Pause after a read that found nothing, as at a new leader whose high watermark is still lower.
pub const MQTT_EMPTY_READ_PAUSE: Duration = Duration::from_millis(1);

/// Time from the load of the sessions to the scan of their backlogs, in which a start or a failover
/// ends.
pub const MQTT_OFFLINE_SCAN_DELAY: Duration = Duration::from_secs(1);

/// Memory in bytes of an offline session in the router, beside its filters and partitions.
pub const MQTT_OFFLINE_ENTRY_BYTES: u64 = 400;

/// Bytes of messages to one subscriber that are collected for one write.
pub const MQTT_COALESCED_BYTES_MAX: usize = 16 * 1024;

/// Subscriptions of one client: Home Assistant has one or more for each entity. More are refused in
/// SUBACK.
pub const MQTT_SUBSCRIPTIONS_MAX: usize = 10_100;

/// Filters of a SUBSCRIBE that are taken before other tasks run.
pub const MQTT_FILTERS_PER_TURN: usize = 256;

/// Bytes of session records that are sent to their owner shards at once during start-up.
pub(crate) const MQTT_LOADED_BYTES_PER_MESSAGE: usize = 64 * 1024;

/// Bytes of one batch in `__mqtt_retained`, and of a read for a single message.
pub(crate) const MQTT_RETAINED_BATCH_BYTES: usize =
    daemon_node_base::limits::JOINED_STATE_BATCH_BYTES;

/// Longest wait for `__mqtt_retained` to open and load. After it a retained publish is refused, and
/// a subscriber's connection ends.
pub(crate) const MQTT_RETAINED_LOAD_WAIT: Duration = Duration::from_secs(30);

/// Retained messages that are sent to one subscriber before other tasks run.
pub const MQTT_RETAINED_AT_ONCE: usize = 128;

/// Bytes of topics and payloads at which such a page of messages ends early.
pub(crate) const MQTT_RETAINED_PAGE_BYTES: usize = 32 * 1024;

/// Pages that a subscriber gets at once from another shard, so that they share a round trip.
pub const MQTT_RETAINED_REMOTE_PAGES: usize = 4;

/// Pages that the subscribers of one shard hold at a time. Further subscribers wait in turn.
pub(crate) const MQTT_RETAINED_PAGES_MAX: u64 = 16;

/// Retained topics that are examined for a filter before its SUBACK. Most filters without a match
/// need no more, and then no search.
pub(crate) const MQTT_RETAINED_FIRST_STEP: usize = 16;

/// How often retained messages check whether the subscriber's earlier messages are sent.
pub const MQTT_EARLIER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Time without progress of those messages after which the retained ones go first.
pub const MQTT_EARLIER_STALL_MAX: Duration = Duration::from_secs(3);

/// Bytes of messages that may wait for each subscriber without a budget. A larger payload is not
/// copied for its socket.
pub const MQTT_COPIED_BYTES_MAX: usize = 2 * 1024;

/// Subscribers of a shard that have begun a read of the log, at about 2.5 kB each. Others wait.
pub const MQTT_LOG_READERS_MAX: u64 = 512;

/// Time for which messages that were read wait for their subscriber. Then they are read again.
pub const MQTT_READ_AHEAD_TIME: Duration = Duration::from_secs(1);

/// Time between two checks of a socket that waits for TCP's acknowledgements, for which the kernel
/// has no event: the first, and the longest that doubling gives.
pub const MQTT_SOCKET_PAUSE: (Duration, Duration) =
    (Duration::from_millis(1), Duration::from_millis(500));

/// Time between two checks which sockets have given their part of the budget back.
pub const MQTT_SOCKET_SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// Sockets in one such check, at two system calls each. The others follow in turn.
pub const MQTT_SOCKETS_PER_SWEEP: usize = 256;

/// Sockets of a shard that may have a page of unsent bytes without being checked, or charged to the
/// pool. So a small site makes no system call for that.
pub const MQTT_UNCHECKED_SOCKETS_MAX: usize = 256;

/// Time between two records of the memory that the MQTT home needs.
pub const MQTT_MEMORY_RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// Unsent bytes in a client's tunnel from which a relay stops reading its backlog.
pub const MQTT_TUNNEL_UNSENT_BYTES: usize = 2 * 1024;

/// Bytes that a relay leaves unsent in a client's socket, beside one write.
pub const MQTT_RELAY_UNSENT_BYTES: usize = 16 * 1024;

/// Bytes that a batch of one message may have beyond its packet: the key and the headers.
pub(crate) const MQTT_RECORD_OVERHEAD_BYTES: usize = 64 * 1024;

/// Longest time that a new subscription waits for a partition to commit what was appended before.
/// After it those messages are delivered too.
pub const MQTT_COMMIT_WAIT: Duration = Duration::from_secs(1);

/// Longest pause of publishers for a change of rules; then the old rules serve until a retry.
pub const MQTT_RULE_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Partitions whose end offsets a change of rules asks for at once.
pub const MQTT_RULE_ENDS_AT_ONCE: usize = 128;

/// Changes that bypass a transform which are remembered, and warnings about them which are shown.
/// The oldest make way.
pub(crate) const MQTT_BYPASSES_MAX: usize = 8;

/// What earlier rules may take of the catalog's entries; beyond it the oldest changes are joined.
pub const MQTT_RULE_HISTORY_BYTES: usize = 384 << 10;

/// Interval between updates of `$SYS`, as Mosquitto's default.
pub const MQTT_SYS_INTERVAL: Duration = Duration::from_secs(10);

/// How often MQTT sessions whose time is over are looked for.
pub const MQTT_EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

/// Passwords that a shard has given to its thread at once: one is hashed, the next is at hand.
/// Further clients wait their turn, and nothing is hashed for those who leave before it.
pub const MQTT_LOGINS_AT_ONCE: u64 = 2;

/// How often `mqtt.password.file` is checked for changes while clients are connected.
pub const MQTT_PASSWORD_FILE_INTERVAL: Duration = Duration::from_secs(5);

/// Partitions that are read for each MQTT subscriber whatever the others have. Further ones need
/// space in the pool.
pub const MQTT_OWN_SOURCES_MAX: usize = 4;

/// Bytes of messages that wait for a subscriber that is slow, or one message that is larger.
/// What does not fit is read from the log again.
pub const MQTT_HELD_BYTES_MAX: usize = 32 * 1024;

/// Bytes of the messages that one read is made into: a tiny record takes thirty times as much as a
/// message as it does in its batch. The rest of the batch is read again.
pub(crate) const MQTT_DECODED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Groups of shared subscriptions that one shard owns, each with a task per partition it reads.
/// More are refused in SUBACK.
pub const MQTT_GROUPS_MAX: usize = 1_000;

/// How long a new MQTT connection waits for the cluster to have a home node: one failover after a
/// silent node, and the loading. Then it is closed, and the client tries again.
pub const MQTT_HOME_WAIT: Duration = Duration::from_secs(5);

/// How long a node that is still loading holds a relayed connection. It saves the other node a TLS
/// handshake for each attempt.
pub const MQTT_LOADING_WAIT: Duration = Duration::from_secs(1);

/// Pause before a new home node tries again to load sessions and retained messages.
pub const MQTT_HOME_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Connections of one shard that look for the home node at once; the others wait their turn. When
/// all clients reconnect, the home's RPC port must keep handshakes free for links.
pub const MQTT_RELAY_OPENINGS_MAX: u64 = 16;

/// Silence after which TCP probes a client with a keep-alive of 0, and the time between probes.
/// Linux gives the connection up after nine of them.
pub const MQTT_PROBE_PAUSES: (Duration, Duration) =
    (Duration::from_secs(20 * 60), Duration::from_secs(60));

/// Time between checks whether the home has closed a connection whose client reads nothing.
pub const MQTT_RELAY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How long a read waits for its partition to have a leader: one failover after a silent node.
pub const MQTT_LEADER_WAIT: Duration = Duration::from_secs(5);

/// Time between checks for a leader or a home node; short beside a failover.
pub const MQTT_LEADER_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Longest time that a leader holds a wait for new records, so that unused waits end.
pub const MQTT_WATCH_WAIT: Duration = Duration::from_secs(20);

/// New records that a leader sends with the response to such a wait. More need a further call.
pub(crate) const MQTT_WATCH_RECORDS_MAX: i64 = 32;

/// The same in bytes. They are outside the budgets, and at most one response per partition is kept.
pub(crate) const MQTT_WATCH_BYTES_MAX: usize = 4096;

/// Time for another node to respond to a read; above [`MQTT_WATCH_WAIT`].
pub const MQTT_CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Retained topics that a search examines at once. The shard may serve clients in between.
pub const MQTT_RETAINED_PER_STEP: usize = 512;

/// Time for the home node to send its status; below the admin API's own timeout.
pub const MQTT_STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Wills that one shard publishes or deletes at once, up to 16 KiB each. The others wait.
pub const MQTT_WILLS_AT_ONCE: usize = 512;

/// Searches of one shard for wills whose append had an unknown outcome; each holds a read.
pub const MQTT_WILL_SEARCHES_MAX: u64 = 16;

/// Time before a takeover in a cluster. A relay passes on the end of a connection only after its
/// CONNECT, and a client that has left must not evict anybody.
pub const MQTT_TAKEOVER_PAUSE: Duration = Duration::from_millis(100);

/// Time for which a connection keeps its session to finish its packets, once its successor has
/// arrived. After it, only its publishes continue.
pub const MQTT_TAKEOVER_WAIT: Duration = Duration::from_secs(1);

/// Longest time that a CONNACK waits for the subscriptions of its session, as for a partition
/// without a leader. After it, the client can miss QoS 0 messages until they have been resumed.
pub const MQTT_RESUME_CONNACK_WAIT: Duration = Duration::from_secs(3);

/// Longest time that the CONNACK of the successor waits. Its packets may wait longer.
pub const MQTT_SUCCESSOR_CONNACK_WAIT: Duration = Duration::from_millis(1500);

/// Bytes that are read ahead at a takeover, so that a DISCONNECT is seen. Further ones are lost.
pub const MQTT_TAKEOVER_READ_BYTES: usize = 1024 * 1024;

/// Largest retained message that shares the flush of its publish. A larger one fills its pages.
pub(crate) const MQTT_RETAINED_AHEAD_BYTES_MAX: usize = 32 * 1024;

/// Free space that this needs, above a gateway's append buffers: on a full disk, the value of a
/// publish that is refused could not be replaced again.
pub(crate) const MQTT_RETAINED_AHEAD_SPACE_BYTES: u64 = 16 * 1024 * 1024;

/// Tasks that a shard keeps for its next QoS 2 publishes and releases.
pub const MQTT_IDLE_WORKERS_MAX: usize = 1024;

/// Records in one batch of intents.
pub const MQTT_INTENTS_PER_BATCH_MAX: usize = 128;

/// Age up to which a known offset serves as the start of an intent. A recovery also has to search
/// the records of this time.
pub(crate) const MQTT_INTENT_OFFSET_AGE_MAX: Duration = Duration::from_millis(50);

/// Empty lists that each writer of an internal topic keeps for its next batches.
pub const MQTT_SPARE_LISTS_MAX: usize = 16;

/// Time for which a shard collects acknowledgements for the shared subscriptions of other shards.
pub const MQTT_ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(10);

/// Time for which the admission of a retained publish waits for another report to the index. A new
/// subscription may wait twice as long for it.
pub(crate) const MQTT_ADMISSION_DELAY: Duration = Duration::from_millis(10);

/// Bytes of queued live messages and claims that each subscriber may have.
pub const MQTT_LIVE_OWN_BYTES: usize = 2 * 1024;

/// Beyond that, subscribers share this fraction of a shard's plan for MQTT. One that finds too
/// little changes to the log.
pub(crate) const MQTT_LIVE_PLAN_DIVISOR: u64 = 4;

/// Live deliveries that a shard makes without yielding. Beyond it, the subscribers with more than
/// [`MQTT_LIVE_OWN_OFFERS`] new messages change to the log.
pub const MQTT_LIVE_OFFERS_MAX: usize = 4 * MQTT_FEED_WORK_PER_TURN;

/// See [`MQTT_LIVE_OFFERS_MAX`].
pub const MQTT_LIVE_OWN_OFFERS: usize = 8;

/// Time for which a write waits before the journals are examined for a stall.
pub const MQTT_STALL_SUSPICION_TIME: Duration = Duration::from_millis(500);

/// Further time without a commit after which the disk counts as stalled. Together they exceed the
/// pauses of a healthy card, and stay below the usual timeouts of clients.
pub const MQTT_STALL_TIME: Duration = Duration::from_millis(2500);

/// Time between two examinations of a journal that has completed no commit.
pub const MQTT_STALL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Memory in bytes of a write that continues without its client, beside its records.
pub const MQTT_DEFERRED_WRITE_BYTES: usize = 1024;

/// Time between two checks of a live queue that waits.
pub const MQTT_LIVE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Time between two attempts of a subscriber to become live again.
pub const MQTT_LIVE_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Time for which a subscriber may have a full window or socket, and still try to become live. It
/// is below that pause, so a subscriber that has stopped reading makes no further attempt.
pub const MQTT_LIVE_STALL_TIME: Duration = Duration::from_millis(250);

/// Matched records above which a subscriber makes no such attempt.
pub const MQTT_LIVE_BACKLOG_MAX: i64 = 256;

/// Longest time that a closed connection waits for the commit of the messages that it got live.
/// After it, its session may get them again.
pub const MQTT_LIVE_CLOSING_WAIT: Duration = Duration::from_secs(2);

/// Time between two checks whether a full disk has space again.
pub const MQTT_FULL_DISK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Bytes of refused retained values that are written in each such interval.
pub(crate) const MQTT_UNSTORED_WRITE_BYTES: usize = 256 * 1024;

/// Open publishes with which a client stays connected until a full disk has space, although one of
/// them could not be kept. It is above the windows of the usual libraries.
pub const MQTT_UNKEPT_PUBLISHES_MAX: usize = 100;

/// Memory of a SUBSCRIBE or UNSUBSCRIBE in progress, without its filters. If that is not available,
/// the connection is not read until the response has left.
pub const MQTT_REQUEST_BYTES: usize = 2 * 1024;

/// Time in which a home that stops has to store the sessions, before it hands over.
pub const MQTT_HAND_OVER_WAIT: Duration = Duration::from_secs(4);

/// Bytes of a SUBSCRIBE that may pass waiting publishes. Each filter is compared with each of them.
pub const MQTT_OVERTAKING_SUBSCRIBE_BYTES_MAX: usize = 1024;

/// Bytes of the topics that a connection remembers while their QoS 2 publishes wait for an intent.
/// Beyond it, every SUBSCRIBE waits for these publishes.
pub const MQTT_EXACT_TOPICS_BYTES_MAX: usize = 256;

/// How often a command of unknown age is examined again.
pub const MQTT_TIME_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often a subscriber checks whether its withheld desired values are available.
pub const MQTT_DESIRED_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Messages after which a topic has lost the field of its key or time, if it always had it.
pub(crate) const MQTT_LOST_FIELD_MISSES: u32 = 100;
