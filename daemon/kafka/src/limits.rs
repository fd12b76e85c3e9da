//! Bounds of the Kafka front end: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// Read buffer in bytes of a connection that has never filled it, or for which the `read_buffers`
/// budget has nothing left. A frame that is larger waits for memory before it is read.
pub(crate) const READ_BUFFER_SMALL_BYTES: usize = 1024;

/// Bytes of a Produce request while `socket.request.max.bytes` is `auto`: Kafka's default, up to
/// which franz-go and Sarama fill a request. Above it, the connection is closed.
pub(crate) const PRODUCE_BYTES_MAX_AUTO: u32 = 100 << 20;

/// Queue slots that a connection keeps after a burst of requests: more than the five requests that
/// Kafka's clients have in flight. The rest is freed.
pub(crate) const IDLE_SLOTS_MAX: usize = 8;

/// Read buffer in bytes of a connection with a share of `read_buffers` while little arrives.
pub(crate) const READ_BUFFER_IDLE_BYTES: usize = 4 * 1024;

/// Memory that an element of a request's arrays keeps until the answer is written, in bytes.
pub(crate) const REQUEST_ELEMENT_BYTES: u64 = 200;

/// Frames up to this size, in bytes, are not looked through for their elements: they have too few.
pub(crate) const UNCOUNTED_FRAME_BYTES: usize = 256;

/// Requests of one connection that are not answered yet. Beyond it the connection is not read.
/// Kafka's clients keep at most 5 produce requests in flight; the rest is for pipelining tools.
pub(crate) const REQUESTS_IN_FLIGHT_MAX: usize = 64;

/// Pieces of memory given to one `sendmsg`; the rest follows in the next one. Linux takes 1,024.
pub(crate) const SEND_SLICES_MAX: usize = 64;

/// Time that a large request may take to arrive while others wait for the memory that is kept for
/// it. Beyond it its connection is closed; without anybody waiting it may take as long as it likes.
pub(crate) const SLOW_FRAME_TIME: Duration = Duration::from_secs(10);

/// How often it is looked whether clients take their answers. Rare enough for an idle shard, and a
/// client that takes nothing is known after few looks.
pub(crate) const ANSWER_LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// Looks in a row at which a client has acknowledged no byte of the answers that wait for it: 30 s,
/// in which clients give up a request by default (`request.timeout.ms`). Beyond it its connection
/// is closed.
pub(crate) const ANSWER_LOOKS_MAX: u32 = 15;

/// As [`ANSWER_LOOKS_MAX`] while others wait for memory of answers: 10 s. A radio link that loses
/// three packets in a row is silent for 7 s; whoever waits gives up after 30 s.
pub(crate) const ANSWER_LOOKS_MAX_CROWDED: u32 = 5;

/// Memory of requests, in bytes, that a connection may keep while it waits for its group and others
/// have found none for [`ANSWER_LOOKS_MAX_CROWDED`] looks. Beyond it, or beyond its share of a
/// quarter of the budget where many wait, the connection is closed.
pub(crate) const JOINING_BYTES_MAX_CROWDED: u64 = 32 * 1024;

/// Characters of a client's name for itself that a line of the log shows.
pub(crate) const CLIENT_ID_TOLD_CHARS: usize = 64;

/// Answers without records up to this size, in bytes, are built without asking for memory: a
/// connection has two of them at most, and nobody's metadata shall wait for clients that do not
/// read.
pub(crate) const SMALL_ANSWER_BYTES: usize = 8 * 1024;

/// Bytes of records that a fetch gets while others hold the memory for answers. A socket takes that
/// at once, however slow its client is.
pub(crate) const SMALL_FETCH_BYTES: u64 = 32 * 1024;

/// Time after which a fetch that has found enough reads no further partition: thousands of them,
/// one after the other, would keep its memory from others for minutes.
pub(crate) const FETCH_READ_TIME_MAX: Duration = Duration::from_millis(500);

/// A fetch that finds at least this many bytes in segments makes the shard read on for the next.
pub(crate) const READ_AHEAD_BYTES_MIN: usize = 128 * 1024;

/// What was read ahead and not asked for is dropped after this time, at the next look at idle
/// connections.
pub(crate) const READ_AHEAD_KEPT: Duration = Duration::from_secs(5);

/// Fetches that go without a read ahead after one was of no use: it costs 1/16 of the disk at most.
pub(crate) const READ_AHEAD_PAUSES: u32 = 16;

/// Longest time that a fetch waits, whatever the client asks for.
pub(crate) const FETCH_WAIT_MAX: Duration = Duration::from_secs(300);

/// How often requests to write are looked at whose time may be over, and the shortest time that
/// they get.
pub(crate) const PRODUCE_TIMEOUT_STEP: Duration = Duration::from_secs(1);

/// Partitions of an answer to Produce whose memory serves the next request, about 1 KiB. That of a
/// larger one is freed.
pub(crate) const PRODUCE_ANSWER_KEPT_PARTITIONS: usize = 8;

/// The most by which a fetch without news is answered later than the client asked, so that one
/// wake-up answers many.
pub(crate) const FETCH_WAIT_SLACK_MAX: Duration = Duration::from_millis(63);

/// Of so many moments at which such fetches may be answered, one is preferred: every 256 ms with
/// the wait that clients have by default. A wake-up with cold caches costs as much as ten answers.
pub(crate) const FETCH_WAIT_STEPS_SHARED: u32 = 8;

/// Pause before a new group coordinator tries again to catch up with the controller.
pub(crate) const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// Partitions of one request that a shard looks into at the same time (ListOffsets, DeleteRecords).
/// The others wait: each may read from the disk.
pub(crate) const PARTITION_QUESTIONS_AT_ONCE: usize = 16;

/// Partitions in one answer of DescribeTopicPartitions, whatever the client asks for; Kafka's
/// `max.request.partition.size.limit`. The client asks for the next page.
pub(crate) const DESCRIBED_PARTITIONS_MAX: usize = 2000;

/// Time for an administrative request whose client leaves it to the broker.
pub(crate) const ADMIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// How long the response that creates partitions in a cluster waits for their first leaders. Then
/// it is sent without them, and the client asks again.
pub(crate) const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long Metadata lists a broker after it went down, where transactions are in use. It is
/// Kafka's `broker.session.timeout.ms`.
pub(crate) const DOWN_BROKER_LISTED: Duration = Duration::from_secs(9);

/// How long Metadata and DescribeConfigs wait for this node's catalog to catch up with the
/// controller. Then they respond from the catalog as it is.
pub(crate) const CATALOG_REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// Time after which a missing leader is no longer taken for an election, and Metadata sends its
/// client to another broker. Clients that lack a leader ask at least once a second.
pub(crate) const PARTIAL_VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// How long ElectLeaders waits at most for leaderships to move. A transfer takes one round trip to
/// an in-sync replica; one that takes longer is reported as failed.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which these two waits check the leaders.
pub(crate) const NEW_LEADER_INTERVAL: Duration = Duration::from_millis(5);

/// Leadership transfers in one call to another node, about 30 bytes each; more take further calls.
pub(crate) const TRANSFERS_PER_CALL: usize = 256;

/// How long a client that looks for its group's coordinator waits for the topic of the groups to be
/// made: it asks again, and what it sends meanwhile on the connection stands behind the answer.
pub(crate) const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a partition's leader looks for a transaction coordinator. Then the producer retries.
pub(crate) const TRANSACTION_LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for a verification or for one attempt at a marker; both include a flush.
pub(crate) const TRANSACTION_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Time between checks for open transactions that no coordinator knows.
pub(crate) const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Age from which an open transaction is checked. Most have ended long before.
pub(crate) const ORPHAN_AGE_MIN: Duration = Duration::from_secs(5);

/// Longest time for an administrative request, whatever the client asks for.
pub(crate) const ADMIN_TIMEOUT_MAX: Duration = Duration::from_secs(300);

const _: () = assert!(READ_BUFFER_IDLE_BYTES <= daemon_access::limits::READ_BUFFER_BYTES);
const _: () = assert!(ANSWER_LOOKS_MAX_CROWDED < ANSWER_LOOKS_MAX);

/// Time for the response to a client that has revoked its own login. Then it is closed.
pub(crate) const REVOKED_RESPONSE_TIME: Duration = Duration::from_secs(1);

/// Partitions whose last committed offset a connection keeps, to measure its consumer's progress
/// for the flush budget. Further partitions do not count for that.
pub(crate) const COMMITTED_OFFSETS_MAX: usize = 64;
