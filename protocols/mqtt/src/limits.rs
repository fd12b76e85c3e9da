//! Every bound of MQTT: unit, reason, and what happens when it is reached.

use mqtt_wire::limits::PASSWORD_ITERATIONS_MAX;

/// Bytes of a packet before the session is open: a CONNECT with its will. It fits what a connection
/// reads ahead, so a client reserves no memory before its login. More: the connection closes.
pub const CONNECT_BYTES_MAX: usize = 16 * 1024;

/// Bytes of an oversized QoS 0 message that is read and discarded, so that the messages after it
/// arrive. A larger one closes the connection at once: its client does not repeat it.
pub const SKIPPED_QOS_0_BYTES_MAX: usize = 64 << 20;

/// The work of appending a message, in thousandths of the work on the connections of its publisher
/// and one subscriber. Measured with `./tests/bench shards`.
pub const APPEND_WORK_PER_MILLE: u64 = 85;

/// The same for reading it, and selecting the shards of its subscribers.
pub const DISPATCH_WORK_PER_MILLE: u64 = 55;

/// With more shards for each partition, these two together exceed one shard's part of all work.
pub const SHARDS_PER_PARTITION_MAX: usize = 8;

/// Memory in bytes of one topic in the retained index, beside its name: tree node, allocator
/// header, offset, timestamp and expiry.
pub const RETAINED_ENTRY_BYTES: usize = 96;

/// Largest retained payload in bytes that is cached in memory. Larger ones are read from the log.
pub const RETAINED_CACHED_PAYLOAD_BYTES_MAX: usize = 1024;

/// Bytes of one shard's wills that are due and have failed to be published. A further one that
/// fails is lost.
pub const OVERDUE_WILL_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Time in ms for which a published will stays stored: a client that reconnects at once with the
/// same will costs no write. After a crash within this time the will may be published again.
pub const PUBLISHED_WILL_KEPT_MS: u64 = 1_000;

/// Pause in ms after the first failure to publish a will, and the longest that doubling gives.
pub const WILL_RETRY_MS: (u64, u64) = (100, 5_000);

/// Time that a client which is back waits in a cluster while its previous will fails to be
/// published: more than one failover. Then the will is dropped, so that it cannot follow newer
/// messages. A single node drops it at the first failure.
pub(crate) const WILL_PATIENCE_MS: u64 = 8_000;

/// Persistent sessions of one shard from which a new one replaces an abandoned one, even though
/// there is memory for both.
pub const SESSIONS_KEPT: usize = 10_000;

/// Memory in bytes of a persistent session, beside its client identifier, subscriptions and
/// cursors.
pub const SESSION_BYTES: usize = 600;

/// Time offline, in ms, after which a session gives way to a new one on a full shard: 7 days.
pub const SESSION_ABANDONED_MS: i64 = 7 * 86_400_000;

/// Memory in bytes for one persistent session: about 100 per subscription and 32 per partition that
/// it reads. Beyond it, its new subscriptions are refused in SUBACK. It fits a record of 8 MiB.
pub const SESSION_BYTES_MAX: usize = 6 * 1024 * 1024;

/// Memory in bytes of a session's lists above which moved cursors are stored without the rest.
pub const SESSION_REWRITTEN_BYTES_MAX: usize = 1024;

/// Subscriptions of a session above which a change of a few is stored without the rest.
pub const SESSION_REWRITTEN_SUBSCRIPTIONS_MAX: usize = 64;

/// Subscriptions that may always be added or removed in that way before the session is stored whole
/// again. A large session allows more.
pub const SESSION_EDITED_SUBSCRIPTIONS_MAX: usize = 32;

/// Start offsets that one client keeps for subscriptions made while its cursors lag, 40 bytes each.
/// Beyond it a new subscription also gets some older messages.
pub const BEGINS_MAX: usize = 2_000;

/// Subscriptions of one client that are compared with its messages one by one. More get an index,
/// which takes about as much memory again.
pub const UNINDEXED_SUBSCRIPTIONS_MAX: usize = 100;

/// Memory in bytes of one subscription at its client and in the router, beside two copies of its
/// filter.
pub const SUBSCRIPTION_BYTES: usize = 225;

/// Bytes of the log after which the cursors of sessions are stored although nothing matched. It
/// bounds what is read for them after a crash.
pub const CHECKPOINT_BYTES: u64 = 1 << 20;

/// The same for each session, if that is more. Their records then add a few percent to the writes.
pub const CHECKPOINT_BYTES_PER_SESSION: u64 = 4 * 1024;

/// Committed records of a partition that may wait to be routed. Beyond it publishers are paused.
pub const ROUTING_LAG_RECORDS_MAX: i64 = 1024;

/// Lagging subscribers of a shard that may wait for the broker to read for them. Beyond it
/// publishers are paused.
pub const SUBSCRIBER_READS_MAX: usize = 32;

/// Ranges of matched offsets that are kept for a subscriber and partition, 16 bytes each. Beyond it
/// the log is matched again for the subscriber when it has taken these.
pub const MATCHED_RANGES_MAX: usize = 32;

/// Partitions in which a subscriber gets a cursor before it has a message there. If its filters
/// reach more, a shared scan finds those that hold its messages.
pub const UNDISCOVERED_PARTITIONS_MAX: usize = 8;

/// Members of that scan whose records are written in one batch.
pub const DISCOVERY_RECORDS_PER_BATCH: usize = 128;

/// Entries that one deletion adds to the loss list before other tasks run, some 50 µs each.
pub const SESSION_LOSSES_PER_TURN: usize = 32;

/// Other records between two matches that still share a range: one read covers them anyway.
pub const MATCHED_GAP_MAX: i64 = 4;

/// Filters of the subscribers that catch up together, up to which each record is compared with them
/// before it is decoded. Beyond it all records are decoded.
pub const SELECTION_FILTERS_MAX: usize = 16;

/// Three matches within so many records are read together. Sparser ones are read one by one.
pub const MATCHED_DENSE_RECORDS: i64 = 128;

/// Records that are read for offline sessions alone, to take them to the end of a partition: some
/// ten seconds of work. Those that are further back wait until a client returns.
pub const OFFLINE_CATCH_UP_RECORDS_MAX: i64 = 16 << 20;

/// The same for a tiered topic, whose older records would be downloaded for nobody.
pub const OFFLINE_TIERED_CATCH_UP_RECORDS_MAX: i64 = 32 * 1024;

/// Bytes of a client identifier. Longer: CONNACK 0x85 or 0x02.
pub const CLIENT_ID_BYTES_MAX: usize = 256;

/// Bytes of a client identifier that the server assigns: `auto-` and 32 hexadecimal digits. A
/// client whose Maximum Packet Size does not allow such a CONNACK is refused.
pub const ASSIGNED_CLIENT_ID_BYTES: usize = 37;

/// Publishes of one client that wait for their commit. Beyond it the client is not read.
pub const WAITING_PUBLISHES_MAX: usize = 64;

/// The same while the disk stalls, so that the client's other packets are still read.
pub const STALLED_PUBLISHES_MAX: usize = 8192;

/// The Receive Maximum that CONNACK announces.
pub const RECEIVE_MAXIMUM: u16 = 1024;

/// Unacknowledged messages to one subscriber, whatever its own Receive Maximum says. Telegraf
/// acknowledges only after 1,000 messages or 10 seconds. The next one waits in the log.
pub const SEND_WINDOW_MAX: usize = 2048;

/// A message is acknowledged promptly if that takes at most this much longer, in ms, than the
/// connection's fastest one, and at most twice as long. Otherwise it has waited at the client, and
/// the window does not grow. A collector holds its messages for at least this time.
pub const SEND_WINDOW_QUEUE_MS: u64 = 100;

/// A collector acknowledges its batch within the time that it has held it, divided by this.
/// Telegraf holds 800 messages for 10 seconds, and acknowledges them in about 30 ms.
pub const SEND_WINDOW_BATCH_DIVISOR: u64 = 8;

/// A collector makes at most this many requests in two batches. Paho acknowledges as many messages
/// together as it has requests outstanding, and only a batch above 10 grows the default window.
pub const SEND_WINDOW_REQUEST_GROUP: u8 = 4;

/// The kernel's memory for one write, beside its bytes.
pub const SOCKET_WRITE_OVERHEAD_BYTES: usize = 1024;

/// Bytes of one write that fit the first page of a socket, whatever the kernel's page size is.
pub const SOCKET_OWN_BYTES: usize = 4096 - SOCKET_WRITE_OVERHEAD_BYTES;

/// Bytes in a socket that TCP has not sent yet. More would only delay the responses after them.
pub const SOCKET_UNSENT_BYTES_MAX: usize = 256 * 1024;

/// The part of the largest window which each subscriber has. Those of a shard share the rest.
pub const SEND_WINDOW_OWN: usize = 32;

/// Places that an empty window keeps. One burst to all devices would otherwise leave 1.5 kB each.
pub const SEND_WINDOW_IDLE_CAPACITY: usize = 4;

/// Incomplete QoS 2 deliveries to an MQTT 3 client, which cannot state its limit. While Mosquitto
/// has 20, it acknowledges and discards any further message with QoS 1 or 2.
pub const SEND_WINDOW_QOS2_MQTT3: usize = 20;

/// Replaced retained messages that are kept for new subscriptions which have not got them yet.
/// Beyond it those subscriptions get the current values instead.
pub const RETAINED_REPLACED_BYTES_MAX: usize = 1024 * 1024;

/// Time in ms for which a message waits for a connected subscriber, whose backlog does not shrink,
/// before that is a warning.
pub const SUBSCRIBER_LAG_WARNING_MS: u64 = 30_000;

/// Identifiers of one client between PUBLISH and PUBREL, some 40 bytes each. No further publish is
/// taken from a client that exceeds it, as Paho and mqtt.js do after an outage. It is disconnected
/// when these are acknowledged, and sends the rest again.
pub const RECEIVED_IDS_MAX: usize = RECEIVE_MAXIMUM as usize;

/// Time in ms for a client at [`RECEIVED_IDS_MAX`] to confirm another identifier of its earlier
/// connections. After it the others are released: a client that has restarted never releases them.
pub const CONFIRMATION_TIMEOUT_MS: u64 = 3_000;

/// Topic aliases of one connection, each up to [`mqtt_wire::limits::TOPIC_BYTES_MAX`]. A higher
/// one: 0x94.
pub const TOPIC_ALIAS_MAX: u16 = 16;

/// Memory in bytes of a topic alias, beside its topic.
pub const TOPIC_ALIAS_BYTES: usize = 64;

/// Acknowledged packet identifiers remembered per connection, so that a client that resends while
/// the acknowledgement is on its way appends nothing twice. Older ones are forgotten.
pub const ACKNOWLEDGED_IDS_KEPT: usize = 32;

/// Time in ms from the connection to its CONNECT. Then it closes.
pub const CONNECT_TIMEOUT_MS: u64 = 10_000;

/// Entries of a password file, each about 200 bytes of memory. More are refused.
pub const PASSWORDS_MAX: usize = 10_000;

/// Bytes of a user name. Longer: the entry is refused.
pub const USER_NAME_BYTES_MAX: usize = 256;

/// Iterations of a password's hash when nobody chooses: about 20 ms on a server, 100 ms on a
/// gateway; a password that was right once is not hashed again.
pub const PASSWORD_ITERATIONS_DEFAULT: u32 = 20_000;

const _: () = assert!(PASSWORD_ITERATIONS_DEFAULT <= PASSWORD_ITERATIONS_MAX);
const _: () = assert!(WAITING_PUBLISHES_MAX <= RECEIVED_IDS_MAX);

/// Time for which a message that needs its commit holds back its publisher's other topics. It is
/// above the flushes of a slow card. After it, only the message's own topic waits.
pub const LIVE_ORDER_WAIT_MS: u64 = 2_000;

/// Time for which a client may take none of its live messages. Then it changes to the log.
pub const LIVE_LAG_MS_MAX: u64 = 5_000;

/// Live messages that are selected for a subscriber at once.
pub const LIVE_RUN_MAX: usize = 256;

/// Places that the empty lists of a live subscriber keep.
pub const LIVE_IDLE_CAPACITY: usize = 4;

/// Batches with an unknown outcome that a subscriber remembers. It may get others twice.
pub const LIVE_UNKNOWN_BATCHES_MAX: usize = 256;

/// Bytes of unfinished retained publishes that all new subscriptions may hold. Beyond it a
/// subscription waits until those publishes are in the index.
pub const RETAINED_UNINDEXED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Size of a retained message that stays in memory if the log refuses it. A larger one clears its
/// topic.
pub const RETAINED_UNSTORED_BYTES_MAX: usize = 64 * 1024;

/// Removed filters whose waiting messages a client still gets through a newer filter. Those of
/// further ones are discarded, as MQTT allows.
pub const REPLACED_FILTERS_MAX: usize = 16;

/// MQTT topics with refused messages that a shard remembers. Beyond it, QoS 1 waits for its commit
/// on all topics of a failing partition.
pub const LIVE_REFUSED_TOPICS_MAX: usize = 20_000;

/// Other clients' records between the messages of a session from which its gaps are stored.
pub const SESSION_GAP_RECORDS_MIN: i64 = 64;

/// Gaps of one session, 40 bytes each. The records in further ones are read again after a restart.
pub const SESSION_GAPS_MAX: usize = 1024;

/// The same for all sessions of a shard.
pub const SHARD_GAPS_MAX: usize = 32 * 1024;

/// Bytes of empty buffers that a shard keeps for the records of its next batches, and again for
/// their lists of publishers.
pub const SPARE_BYTES: usize = 256 * 1024;

/// Payloads of more bytes than this are not held for a subscriber. They are streamed from the
/// shard's shared reads, and read from the log again if evicted meanwhile.
pub const STREAMED_PAYLOAD_BYTES: usize = 64 * 1024;

/// Partitions whose last append a shard remembers for live delivery. Beyond it all are forgotten.
pub const LIVE_PARTITIONS_MAX: usize = 10_000;

/// Memory in bytes of an announcement and its place in a queue, beside the message.
pub const LIVE_MESSAGE_BYTES: usize = 192;

/// Bytes of announcements that wait for a shard. Beyond it, its subscribers change to the log.
pub const LIVE_INBOX_BYTES_MAX: usize = 2 * 1024 * 1024;
