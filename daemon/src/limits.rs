//! Every bound of the daemon: unit, reason, and what happens when it is reached.
//!
//! What it is not    what an operator may change: that stands in `config/keys` and is checked
//!                   against these.

use std::time::Duration;

/// Helper threads of a shard whose files go through io_uring: only for what the ring does not have.
pub const HELPER_THREADS_RING: usize = 2;

/// Helper threads of a shard on epoll, where all file I/O goes through them.
pub const HELPER_THREADS_EPOLL: usize = 4;

/// Stack of a shard thread in bytes, virtual; only touched pages count.
pub const SHARD_STACK_BYTES: usize = 2 * 1024 * 1024;

/// Entries of a shard's submission ring with little memory (about 26 KiB); a full ring submits at
/// once.
pub const RING_ENTRIES_SMALL: u32 = 256;

/// Entries of a shard's submission ring otherwise (about 100 KiB).
pub const RING_ENTRIES_LARGE: u32 = 1024;

/// Smallest disk in bytes that a data directory is opened on: a journal, a reserve and a few
/// segments. Less is refused at start.
pub const DISK_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// Read buffer of a connection in bytes while little arrives: what an idle connection costs beside
/// its tables.
pub const READ_BUFFER_IDLE_BYTES: usize = 4 * 1024;

/// Read buffer of a busy connection in bytes, and the largest frame that is read without a buffer
/// of its own. Larger frames wait for memory first.
pub const READ_BUFFER_BYTES: usize = 16 * 1024;

/// Memory counted per request beside its frame, in bytes: decoded form, response head, bookkeeping.
pub const REQUEST_OVERHEAD_BYTES: u64 = 2 * 1024;

/// Memory that an element of a request's arrays keeps until the answer is written, in bytes.
pub const REQUEST_ELEMENT_BYTES: u64 = 200;

/// Frames up to this size, in bytes, are not looked through for their elements: they have too few.
pub const UNCOUNTED_FRAME_BYTES: usize = 256;

/// Requests of one connection that are not answered yet. Beyond it the connection is not read.
/// Kafka's clients keep at most 5 produce requests in flight; the rest is for pipelining tools.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 64;

/// Time that unanswered requests of a client that closed its side may still take.
pub const EOF_GRACE: Duration = Duration::from_secs(10);

/// Pieces of memory given to one `sendmsg`; the rest follows in the next one. Linux takes 1,024.
pub const SEND_SLICES_MAX: usize = 64;

/// Resident memory in per cent of the limit from which on the budgets of requests and answers are
/// tight. The rest is for what was let in already.
pub const PRESSURE_PERCENT: u64 = 70;

/// Least bytes for the reads of MQTT subscribers: twice what is kept for others, which does not
/// come back by itself.
pub const MQTT_READS_BYTES_MIN: u64 = (2 * MQTT_SHARED_READS_MAX * MQTT_FETCH_BYTES) as u64;

/// Time between two looks of a busy shard at the resident memory.
pub const PRESSURE_LOOK_INTERVAL: Duration = Duration::from_millis(2);

/// Least time after which a busy shard with tight budgets gives free memory back again.
pub const PRESSURE_RELIEF_INTERVAL: Duration = Duration::from_millis(250);

/// Pause after `accept` failed for lack of descriptors or memory.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How often idle connections are looked for.
pub const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(15);

/// Time a shard has to answer the control thread before the broker counts as not healthy.
pub const SHARD_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Time between the stop signal and the end of the process at the latest. Systemd and tests wait 10
/// s.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Time that a large request may take to arrive while others wait for the memory that is kept for
/// it. Beyond it its connection is closed; without anybody waiting it may take as long as it likes.
pub const SLOW_FRAME_TIME: Duration = Duration::from_secs(10);

/// How often it is looked whether clients take their answers. Rare enough for an idle shard, and a
/// client that takes nothing is known after few looks.
pub const ANSWER_LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// Looks in a row at which a client has acknowledged no byte of the answers that wait for it: 30 s,
/// in which clients give up a request by default (`request.timeout.ms`). Beyond it its connection
/// is closed.
pub const ANSWER_LOOKS_MAX: u32 = 15;

/// As [`ANSWER_LOOKS_MAX`] while others wait for memory of answers: 10 s. A radio link that loses
/// three packets in a row is silent for 7 s; whoever waits gives up after 30 s.
pub const ANSWER_LOOKS_MAX_CROWDED: u32 = 5;

/// Memory of requests, in bytes, that a connection may keep while it waits for its group and others
/// have found none for [`ANSWER_LOOKS_MAX_CROWDED`] looks. Beyond it, or beyond its share of a
/// quarter of the budget where many wait, the connection is closed.
pub const JOINING_BYTES_MAX_CROWDED: u64 = 32 * 1024;

/// Time between a failure of the disk that ends the process and its stop: producers hear
/// KAFKA_STORAGE_ERROR and try again later, `/readyz` and `/metrics` say why.
pub const FAILURE_LINGER: Duration = Duration::from_secs(2);

/// Least time between two lines of a shard that say that a client's version is not served: such
/// clients come again and again.
pub const UNSUPPORTED_TOLD_INTERVAL: Duration = Duration::from_secs(60);

/// Characters of a client's name for itself that a line of the log shows.
pub const CLIENT_ID_TOLD_CHARS: usize = 64;

/// Time that open connections get to receive their last answers after the stop signal.
pub const STOP_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

const _: () = assert!(STOP_DRAIN_TIMEOUT.as_secs() < STOP_TIMEOUT.as_secs());
const _: () = assert!(READ_BUFFER_IDLE_BYTES <= READ_BUFFER_BYTES);
const _: () = assert!(ANSWER_LOOKS_MAX_CROWDED < ANSWER_LOOKS_MAX);

/// Answers without records up to this size, in bytes, are built without asking for memory: a
/// connection has two of them at most, and nobody's metadata shall wait for clients that do not
/// read.
pub const SMALL_ANSWER_BYTES: usize = 8 * 1024;

/// Bytes of larger answers without records that a shard builds before its other work has a turn.
pub const ANSWER_BYTES_PER_TURN: u64 = 64 * 1024;

/// Bytes of records that a fetch gets while others hold the memory for answers. A socket takes that
/// at once, however slow its client is.
pub const SMALL_FETCH_BYTES: u64 = 32 * 1024;

/// Time after which a fetch that has found enough reads no further partition: thousands of them,
/// one after the other, would keep its memory from others for minutes.
pub const FETCH_READ_TIME_MAX: Duration = Duration::from_millis(500);

/// Bytes that the first batch of a read is taken to have until it is known: the default of
/// `max.message.bytes`. A fetch that has no memory to keep what it finds reads it again later.
pub const FIRST_BATCH_BYTES: u64 = 1_048_588;

/// Requests of a shard that search logs or delete records at the same time. Further ones wait.
pub const REQUESTS_AT_DISK_MAX: u64 = 8;

/// A fetch that finds at least this many bytes in segments makes the shard read on for the next.
pub const READ_AHEAD_BYTES_MIN: usize = 128 * 1024;

/// What was read ahead and not asked for is dropped after this time, at the next look at idle
/// connections.
pub const READ_AHEAD_KEPT: Duration = Duration::from_secs(5);

/// Fetches that go without a read ahead after one was of no use: it costs 1/16 of the disk at most.
pub const READ_AHEAD_PAUSES: u32 = 16;

/// Longest time that a fetch waits, whatever the client asks for.
pub const FETCH_WAIT_MAX: Duration = Duration::from_secs(300);

/// How often requests to write are looked at whose time may be over, and the shortest time that
/// they get.
pub const PRODUCE_TIMEOUT_STEP: Duration = Duration::from_secs(1);

/// Partitions of an answer to Produce whose memory serves the next request, about 1 KiB. That of a
/// larger one is freed.
pub const PRODUCE_ANSWER_KEPT_PARTITIONS: usize = 8;

/// The most by which a fetch without news is answered later than the client asked, so that one
/// wake-up answers many.
pub const FETCH_WAIT_SLACK_MAX: Duration = Duration::from_millis(63);

/// Of so many moments at which such fetches may be answered, one is preferred: every 256 ms with
/// the wait that clients have by default. A wake-up with cold caches costs as much as ten answers.
pub const FETCH_WAIT_STEPS_SHARED: u32 = 8;

/// Least time between two lines of a shard that say that groups have no room: consumers commit
/// every few seconds.
pub const GROUP_FULL_TOLD_INTERVAL: Duration = Duration::from_secs(60);

/// Pause before groups are read again that could not be read for a shortage that passes.
pub const GROUP_LOAD_PAUSE: Duration = Duration::from_secs(1);

/// Bytes that the coordinator reads at a time when it loads its groups.
pub const GROUP_LOAD_READ_BYTES: usize = 256 * 1024;

/// Bytes that the controller reads at a time when it replays its log.
pub const CONTROLLER_READ_BYTES: usize = 256 * 1024;

/// Bytes that are read at a time when the progress of mirrors is loaded.
pub const MIRROR_STATE_READ_BYTES: usize = 256 * 1024;

/// Pause before the topic with the progress of mirrors is looked for again.
pub const MIRROR_STATE_RETRY: Duration = Duration::from_secs(1);

/// Names of brokers that a shard's mirrors look up at the same time, each on a thread: without an
/// answer that takes tens of seconds. Further ones wait.
pub const MIRROR_LOOKUP_THREADS: usize = 4;

/// Time for one address of the centre to accept a connection; then the next one is tried.
pub const MIRROR_DIAL_TIMEOUT: Duration = Duration::from_secs(15);

/// Time in which the centre must acknowledge what was sent on a connection, in TCP's sense; then
/// the system ends it. A link that swallows everything is found by this.
pub const MIRROR_SEGMENT_TIMEOUT: Duration = Duration::from_secs(45);

/// Silence of a centre that owes an answer, beyond the time that it may hold it back, after which
/// TCP asks whether it is still there, and the time between two such questions. What is not
/// answered ends the connection when it was silent for [`MIRROR_SEGMENT_TIMEOUT`].
pub const MIRROR_PROBE_PAUSES: (Duration, Duration) =
    (Duration::from_secs(30), Duration::from_secs(5));

/// Answers of the centre up to this size are read without asking the budget of mirrors: the
/// connections of a mirror are few.
pub const MIRROR_SMALL_RESPONSE_BYTES: usize = 16 * 1024;

/// Time after which a mirror hears what has come of an answer that is not whole yet. Far below the
/// time that it waits for a sign of life, and long enough that no quick link is slowed down.
pub const MIRROR_ARRIVING_PAUSE: Duration = Duration::from_secs(10);

/// Pause of a mirror between two looks at a partition that grows: many commits are one look.
pub const MIRROR_WATCH_PAUSE: Duration = Duration::from_millis(10);

/// Partitions of one request that a shard looks into at the same time (ListOffsets, DeleteRecords).
/// The others wait: each may read from the disk.
pub const PARTITION_QUESTIONS_AT_ONCE: usize = 16;

/// Partitions in one answer of DescribeTopicPartitions, whatever the client asks for; Kafka's
/// `max.request.partition.size.limit`. The client asks for the next page.
pub const DESCRIBED_PARTITIONS_MAX: usize = 2000;

/// Connections of admin HTTP that are open at once; later ones wait. Each may buffer 400 KiB.
pub const ADMIN_CONNECTIONS_MAX: usize = 16;

/// Longest time that a connection of admin HTTP is open when it waits for its peer; then it is
/// closed. Longer than a page may take.
pub const ADMIN_CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// Time for an administrative request whose client leaves it to the broker.
pub const ADMIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// How long a client that looks for its group's coordinator waits for the topic of the groups to be
/// made: it asks again, and what it sends meanwhile on the connection stands behind the answer.
pub const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(3);

/// Longest time for an administrative request, whatever the client asks for.
pub const ADMIN_TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// How long a start waits for a port that is in use: a killed process's ring holds it for a moment.
pub const PORT_WAIT: Duration = Duration::from_millis(1500);

/// Pause between two looks for the signal to stop while the shards open.
pub const START_SIGNAL_PAUSE: Duration = Duration::from_millis(50);

/// Pause between two tries to take the port.
pub const PORT_PAUSE: Duration = Duration::from_millis(10);

/// How often housekeeping looks for logs that have changed, and measures the disk.
pub const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(10);

/// Time from a start with records to the first check of retention, at most: Kafka's
/// `log.initial.task.delay.ms`. A device may never run for a whole interval.
pub const RETENTION_FIRST_CHECK_DELAY: Duration = Duration::from_secs(30);

/// [`HOUSEKEEPING_INTERVAL`] while the disk is full: what waits shall go on soon.
pub const HOUSEKEEPING_INTERVAL_FULL: Duration = Duration::from_secs(1);

/// Pause after an attempt to make room in which nothing could go.
pub const ROOM_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Least time between two lines that say that records went for lack of room.
pub const ROOM_TOLD_INTERVAL: Duration = Duration::from_secs(60);

/// A log to which nothing was appended for so long gives its preallocated space back.
pub const SETTLE_AFTER: Duration = Duration::from_secs(600);

/// How often housekeeping asks whether a compacted log is due for a round.
pub const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Pause of a log after a failed round of compaction.
pub const COMPACTION_RETRY_PAUSE: Duration = Duration::from_secs(600);

/// Bytes per second that compaction reads and writes: a fraction of what an SD card does.
pub const COMPACTION_BYTES_PER_SECOND: u64 = 8 * 1024 * 1024;

/// Bytes that one step of the scrub reads.
pub const SCRUB_STEP_BYTES: u32 = 256 * 1024;

/// Time from a start to the first step of the scrub, at most.
pub const SCRUB_FIRST_PAUSE: Duration = Duration::from_secs(60);

/// Shortest pause between two steps of the scrub, however much there is to read.
pub const SCRUB_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Longest pause between two steps of the scrub: what is stored later is found in time.
pub const SCRUB_PAUSE_MAX: Duration = Duration::from_secs(600);

/// A wall clock before this time (2024-01-01, ms since 1970) was never set: nothing goes by time.
pub const WALL_CLOCK_PLAUSIBLE_MS: i64 = 1_704_067_200_000;

/// Read buffer of an MQTT connection in bytes while little arrives: a packet of a sensor.
pub const MQTT_READ_BUFFER_IDLE_BYTES: usize = 256;

/// Read buffer of a busy MQTT connection in bytes, and how much is read ahead of what can be taken:
/// a client that waits for acknowledgements sends PINGREQ, which must be seen. Beyond it the socket
/// is not read; a larger packet waits for memory first.
pub const MQTT_READ_AHEAD_BYTES: usize = 16 * 1024;

/// Bytes that wait for an MQTT client which does not read. Beyond it the connection closes.
pub const MQTT_SEND_BYTES_MAX: usize = 512 * 1024;

/// Time that messages of MQTT clients wait for room on a full disk: more than it takes to remove
/// the oldest records for them. Then they are refused.
pub const MQTT_ROOM_PATIENCE: Duration = Duration::from_secs(5);

/// Bytes of one batch of MQTT messages; the next message begins another one. A message may be
/// larger alone.
pub const MQTT_BATCH_BYTES_MAX: usize = 256 * 1024;

/// Memory counted per MQTT message in flight beside topic and payload, in bytes.
pub const MQTT_MESSAGE_OVERHEAD_BYTES: u64 = 512;

/// Bytes read at once for an MQTT subscriber from one partition; the first batch comes whole. The
/// rest is read when these are sent.
pub const MQTT_FETCH_BYTES: usize = 64 * 1024;

/// Pause before a partition that could not be read is tried again for an MQTT subscriber: an error
/// of the disk may pass.
pub const MQTT_UNREADABLE_PAUSE: Duration = Duration::from_secs(5);

/// Longest time that a read for an MQTT subscriber waits for something new before it asks again.
pub const MQTT_FETCH_WAIT: Duration = Duration::from_secs(60);

/// Time in ms between two savings of the cursors of a session while messages flow. A crash in
/// between sends what was acknowledged meanwhile again.
pub const MQTT_CURSOR_SAVE_MS: u64 = 1_000;

/// Subscriptions that each MQTT client may have, some 100 bytes each. Further ones are shared.
pub const MQTT_SUBSCRIPTIONS_MAX: usize = 100;

/// Further subscriptions of all MQTT clients of one shard together: Home Assistant has one or more
/// for each entity, a sensor has none. 6 MB with the longest filters. More are refused in SUBACK.
pub const MQTT_FURTHER_SUBSCRIPTIONS_MAX: usize = 10_000;

/// Places of one MQTT client where new subscriptions begin behind messages that still wait for
/// earlier ones, 40 bytes each. Beyond it new ones get some of these messages, too.
pub const MQTT_BEGINS_MAX: usize = 2_000;

/// Memory in bytes for what the MQTT sessions of one shard hold that outlive their connection: some
/// 100 for each subscription, and 32 for each partition that may have messages for it. Beyond it
/// they take no further subscriptions: refused in SUBACK. One that has all of it, and what one
/// packet brings, still fits a record of 8 MiB.
pub const MQTT_SESSION_BYTES_MAX: usize = 6 * 1024 * 1024;

/// MQTT sessions of one shard that outlive their connection. More are refused in CONNACK.
pub const MQTT_SESSIONS_MAX: usize = 10_000;

/// Bytes of retained MQTT messages. A further one is delivered and not retained.
pub const MQTT_RETAINED_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// How often retained MQTT messages are looked up for a subscriber before others have their turn.
pub const MQTT_RETAINED_AT_ONCE: usize = 32;

/// How often MQTT sessions whose time is over are looked for.
pub const MQTT_EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

/// Passwords that a shard has given to its thread at once: one is hashed, the next is at hand.
/// Further clients wait their turn, and nothing is hashed for those who leave before it.
pub const MQTT_LOGINS_AT_ONCE: u64 = 2;

/// Topics that a shard remembers to take records of MQTT clients, 16 bytes each. Beyond it all are
/// forgotten, and each costs one question to the controller again.
pub const MQTT_READY_TOPICS_MAX: usize = 10_000;

/// Partitions that are read for each MQTT subscriber whatever the others have. Further ones come
/// out of a budget.
pub const MQTT_OWN_SOURCES_MAX: usize = 4;

/// Bytes of messages that wait for a subscriber that is slow, or one message that is larger.
/// What does not fit is read from the log again.
pub const MQTT_HELD_BYTES_MAX: usize = 32 * 1024;

/// Bytes of the messages that one read is made into: a tiny record takes thirty times as much as a
/// message as it does in its batch. The rest of the batch is read again.
pub const MQTT_DECODED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Records that the subscribers of a shard go through before its other work has a turn: about a
/// millisecond. What one of them has read is not divided.
pub const MQTT_RECORDS_PER_TURN: u64 = 256;

/// Reads of one shard that are kept as messages for other subscribers which stand at the same
/// offset, each [`MQTT_FETCH_BYTES`] of the budget `mqtt_reads`. The oldest one is dropped.
pub const MQTT_SHARED_READS_MAX: usize = 4;

/// Groups of shared subscriptions that one shard owns, each with a task per partition it reads.
/// More are refused in SUBACK.
pub const MQTT_GROUPS_MAX: usize = 1_000;

/// Clients that one answer of `sluice mqtt status` shows. The others are only counted.
pub const MQTT_STATUS_CLIENTS_MAX: usize = 1_000;

/// Shared subscriptions that one answer of `sluice mqtt status` shows. The others are only counted.
pub const MQTT_STATUS_SHARES_MAX: usize = 1_000;

/// Time in seconds for a bridged MQTT broker to accept a connection, TLS and CONNACK included, and
/// to take what is sent. Then the bridge dials again later.
pub const MQTT_BRIDGE_CONNECT_SECONDS: u64 = 15;
