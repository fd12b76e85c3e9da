//! Bounds of the mirror: unit, reason, and what happens there.

use std::time::Duration;

/// Time after its last poll at which a shard of a cluster no longer gets a part of a mirror's rate
/// and monthly cap: three polls are missing.
pub const ACTIVE_WRITER_TIMEOUT: Duration = Duration::from_millis(3_500);

/// Batches of one lane that are not acknowledged. Kafka's leaders remember five per producer; with
/// more a resend would not be recognised. At the bound: nothing new is read.
pub const IN_FLIGHT_MAX: usize = 5;

/// Unanswered requests of one connection that may carry or return records. At the bound: all
/// requests wait.
pub const REQUESTS_PER_CONNECTION_MAX: usize = 5;

/// The same with the small ones, of which each starting partition needs several.
pub const SMALL_REQUESTS_PER_CONNECTION_MAX: usize = 48;

/// Bytes of a Fetch response up to which the next fetches count as a quarter of a large request.
pub const SMALL_FETCH_BYTES: u64 = 1024;

/// Starting lanes that get a full connection before it is the turn of a Produce request.
pub const STARTS_PER_PRODUCE: u32 = 32;

/// Default bytes of one compressed batch. It stays below 1,048,588 bytes, the largest batch that a
/// centre with default settings takes.
pub const BATCH_BYTES_DEFAULT: usize = 1_000_000;

/// A batch's records take at most this multiple of `batch.bytes`, or of its default, before
/// compression. Every consumer holds them at once, and a centre with 130 MB decompresses 13 MB.
pub const BATCH_EXPANSION_MAX: usize = 10;

/// Reads from which one new batch is built. At the bound: the batch ends, and frees its read slot.
pub const BATCH_READS_MAX: usize = 20;

/// Records of a new batch; further ones go into the next. KafkaJS passes the records of a batch as
/// the arguments of one call, and overflows its stack at about 120,000.
pub const BATCH_RECORDS_MAX: usize = 50_000;

/// Time, and number of round trips, in which a link must carry a batch whose records exceed
/// `batch.bytes`; the longer counts. A larger batch would add little throughput, delay other
/// partitions, and cost more when a connection is lost.
pub const LARGE_BATCH_TIME: (Duration, u32) = (Duration::from_secs(2), 5);

/// Bytes of batches in one produce request; a larger single batch goes alone. Below the 1,046,528
/// bytes that Azure Event Hubs accepts.
pub const REQUEST_BYTES_MAX: usize = 1_020_000;

/// Time in which what is on the link is to pass. On a thin link batches are smaller, so that one is
/// answered long before [`ANSWER_TIMEOUT`]; larger ones compress a little better.
pub const PASSING_TIME: Duration = Duration::from_secs(30);

/// The same where some topics are more urgent than others: these wait so long at most, or for what
/// the smallest bound allows.
pub const PASSING_TIME_URGENT: Duration = Duration::from_secs(2);

/// Least and most bytes of produce requests on the link at once. It begins with the least, since
/// nothing is known of the link; with every answer that comes soon it doubles.
pub const PACE_BYTES: (u64, u64) = (4 << 10, 5 << 20);

/// Bytes asked for in one read of a source partition. The first batch comes whole.
pub const READ_BYTES_MAX: usize = 1 << 20;

/// Bytes of the first read for a new batch, which shows how many more will fill it.
pub const FIRST_READ_BYTES_MAX: usize = 64 << 10;

/// Bytes of each further read, at least.
pub const READ_BYTES_MIN: usize = 16 << 10;

/// Lanes that share one read, and with it the memory of one or two batches. At the bound: the
/// others share another read, since still smaller batches would compress badly.
pub const SHARED_READ_LANES_MAX: usize = 128;

/// Unread offsets from which a lane waits for others to share its read, even if its last batch has
/// left no backlog.
pub const SHARED_READ_OFFSETS_MIN: i64 = 1000;

/// Time for which it waits while its broker has nothing to do. Then it reads without them.
pub const SHARED_READ_WAIT: Duration = Duration::from_secs(1);

/// Default bytes of encoded batches that all lanes of a mirror keep at once: five of the default
/// size, with which a link of 20 Mbit/s and a second of round trip is full. At the bound nothing is
/// read; from four fifths on only lanes that have no batch yet.
pub const KEPT_BYTES_DEFAULT: usize = 6 << 20;

/// Default of the lanes of a mirror on one shard. At the bound: further partitions are not taken;
/// their records stay at the gateway.
pub const LANES_DEFAULT: usize = 10_000;

/// Lanes that hold a batch at once while nobody has acknowledged one; bounds the memory of many
/// small lanes. At the bound: the others wait for their turn.
pub const READS_MAX: usize = 4;

/// Largest answer of a broker of the centre, in bytes. A larger one closes the connection, and
/// the partition whose batch is the cause gets an error.
pub const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Bytes that are read of a larger one, to find that partition. They cover 1,500 empty partitions
/// before it. At the bound: the fetch is repeated in another order.
pub const OVERSIZED_HEAD_BYTES: usize = 64 << 10;

/// Estimated cost of such a response: its head, what is on the link behind that, and a handshake.
pub const OVERSIZED_ATTEMPT_BYTES: u64 = 128 << 10;

/// Time for which a partition of the centre may lack a working leader without a warning. With its
/// defaults, Kafka replaces a dead leader after about 10 seconds.
pub const ELECTION_TIME: Duration = Duration::from_secs(30);

/// The same for an open transaction at the centre. Most clients time out after a minute.
pub const OPEN_TRANSACTION_TIME: Duration = Duration::from_secs(120);

/// Bytes of records that one fetch of the tail check asks for.
pub const TAIL_FETCH_BYTES: i32 = 256 << 10;

/// The same for the first fetch of a search for batches in flight. The next ones double.
pub const TAIL_FIRST_FETCH_BYTES: i32 = 16 << 10;

/// Bytes of other producers that the tail checks of a shard download before it has to forward as
/// many itself. At the bound: a batch in doubt is sent again, and counted as a possible duplicate.
pub const SCAN_BUDGET_BYTES: u64 = 4 << 20;

/// That budget is at most one in this many bytes of a monthly cap.
pub const SCAN_BUDGET_SHARE: u64 = 32;

/// Bytes of a target that are searched for another copy of a backlog from before a restart. At the
/// bound the backlog is sent, and duplicates are not counted: others may have written gigabytes.
pub const BACKLOG_SEARCH_BYTES: i32 = 64 << 10;

/// Receipts of a lane. At the bound: the older ones get sparser.
pub const RECEIPTS_MAX: usize = 16;

/// Time after which a lane that is sending stores its receipts again. A restart forgets those in
/// between, except the newest, which makes a search longer.
pub const RECEIPTS_WRITE_INTERVAL: Duration = Duration::from_secs(3600);

/// Ranges of a lane that the centre has lost. At the bound: the closest two are joined.
pub const CENTRE_LOST_RANGES_MAX: usize = 8;

/// Ranges that the replays of a lane skip. At the bound: the lowest one is sent again.
pub const SKIPPED_RANGES_MAX: usize = 4 * CENTRE_LOST_RANGES_MAX;

/// Bytes of a target that are scanned for a lane's last remaining record. At the bound: the loss
/// counts from the last confirmed receipt.
pub const LOSS_SEARCH_BYTES: usize = 1 << 20;

/// Failed fetches of one receipt check. At the bound: it ends with a warning, and the lane sends.
pub const RECEIPT_FETCHES_FAILED_MAX: u32 = 8;

/// Time for which the centre may hold a fetch of records that it is known to have. With tiered
/// storage, Kafka returns nothing unless it can read them from its object store in that time.
pub const FETCH_WAIT: Duration = Duration::from_secs(10);

/// Empty fetches in a row after which a precautionary check ends without a result, so that new
/// records are not delayed any longer. The pauses between them add up to 13 seconds.
pub const EMPTY_FETCHES_MAX: u32 = 8;

/// The same for a check that decides which records are sent again: more than four minutes.
pub const DECISIVE_EMPTY_FETCHES_MAX: u32 = 16;

/// Time for which the centre must deny that a target exists before its records count as lost.
pub const TARGET_ABSENCE_TIME: Duration = Duration::from_secs(10);

/// First and longest interval at which idle lanes check their receipts.
pub const IDLE_CHECK_INTERVAL: (Duration, Duration) =
    (Duration::from_secs(30), Duration::from_secs(3600));

/// Bytes that a shard spends on those checks in a month. At the bound: they become rarer.
pub const IDLE_CHECK_MONTH_BYTES: u64 = 2_000_000;

/// They get at most one in this many bytes of a monthly cap, and one more for this many forwarded.
pub const IDLE_CHECK_SHARE: u64 = 100;

/// How far ahead the checks after a closed connection may spend that budget, and the longest time
/// for which an expensive round delays the next.
pub const IDLE_CHECK_DEBT: (Duration, Duration) = (
    Duration::from_secs(24 * 3600),
    Duration::from_secs(7 * 24 * 3600),
);

/// Time without a response after which a round of those checks needs budget again.
pub const IDLE_CHECK_PATIENCE: Duration = Duration::from_secs(120);

/// Queries that `sluice mirror verify` may wait for at once, and requests for announced queries
/// that are on the link. At the bound: further ones wait.
pub const VERIFY_QUERIES_MAX: usize = 4;

/// Queries that it may announce. At the bound: further ones start when it asks for their results.
pub const VERIFY_ANNOUNCED_MAX: usize = 1024;

/// Downloaded bytes that it has not collected. At the bound: announced queries wait.
pub const VERIFY_KEPT_BYTES_MAX: u64 = 512 << 10;

/// Time for which its fetches should delay the mirror at most.
pub const VERIFY_FETCH_TIME: Duration = Duration::from_secs(2);

/// Time after which a query that nobody polls is dropped: the command was interrupted.
pub const VERIFY_QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs of offsets in one response to `sluice mirror verify`. At the bound: the response ends.
pub const VERIFY_RUNS_MAX: usize = 8192;

/// Fingerprints of the centre's records in one such response. At the bound: the response ends.
pub const VERIFY_FINGERPRINTS_MAX: usize = 1 << 15;

/// Source offsets that `sluice mirror verify` compares at once, four bits each. At the bound: it
/// reads the target again for the rest.
pub const VERIFY_PASS_OFFSETS: i64 = 1 << 26;

/// Bytes of a partition of the centre that are fetched to check records that were copied before.
pub const VERIFY_FETCH_BYTES: i32 = 16 << 10;

/// Newest local offsets whose records the downlink compares with a centre that was restored or
/// truncated. At the bound: what the centre has rewritten before them is only counted as a gap.
pub const HISTORY_RECORDS_MAX: i64 = 4096;

/// Bytes of records that one fetch of the downlink asks for, and of one partition in it. The first
/// batch comes whole.
pub const DOWNLINK_FETCH_BYTES: i32 = 1 << 20;

/// How often the bytes of a fetch are halved on a link that is lost before they have passed. At the
/// bound the downlink asks for 16 KiB, which take 13 s at 10 kbit/s.
pub const FETCH_HALVINGS_MAX: u32 = 6;

/// Local batches of a downlink that are not durable yet. At the bound: other partitions wait with
/// what was fetched for them.
pub const DOWNLINK_APPENDS_MAX: usize = 2;

/// Default of the time after which the downlink looks for topics and partitions again; Kafka's own
/// `metadata.max.age.ms`.
pub const METADATA_AGE_DEFAULT: Duration = Duration::from_secs(300);

/// Default of the time that the centre may hold back a fetch of the downlink while it has nothing.
/// Long, because on an idle link each answer and the next question cost some 300 bytes.
pub const FETCH_WAIT_DEFAULT: Duration = Duration::from_secs(60);

/// That default for a downlink whose commands expire. With the timeout after it, a connection that
/// a router has forgotten is replaced within an expiry of 30 seconds.
pub const COMMAND_FETCH_WAIT: Duration = Duration::from_secs(20);

/// Time for a connection to open and to answer the first question.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Time for which a broker that owes a response may send no byte, after the request has had its
/// time to cross the link. Then the connection is closed. A little above [`PRODUCE_TIMEOUT`].
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(35);

/// The most that [`SILENCE_TIMEOUT`] grows to, with the size of the requests and with each timeout
/// in a row.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(150);

/// Time for which a response shows that this node has an uplink.
pub const LINK_PROOF_TIME: Duration = Duration::from_secs(10);

/// Time for which a leader is without a connection before it looks for a replica that has one, and
/// the most that this grows to when it has handed over again and again.
pub const HANDOVER_DELAY: (Duration, Duration) =
    (Duration::from_secs(10), Duration::from_secs(160));

/// Time without a handover after which [`HANDOVER_DELAY`] is the shortest again.
pub const HANDOVER_CALM_TIME: Duration = Duration::from_secs(600);

/// Time that a node has to reach the centre when its uplink is checked.
pub const LINK_CHECK_TIME: Duration = Duration::from_secs(5);

/// Time for which another node's report of its uplink decides whether it gets leaderships back.
/// Longer than the interval at which an idle leader considers that.
pub const RETURN_REPORT_TIME: Duration = Duration::from_secs(120);

/// Time that the centre may take to acknowledge a batch with all its replicas, in its own words.
pub const PRODUCE_TIMEOUT: Duration = Duration::from_secs(30);

/// First and longest pause between two attempts to connect.
pub const RECONNECT_PAUSE: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_secs(60));

/// The longest of those pauses for a downlink whose commands expire. A command that is sent after
/// the link's return then has half of an expiry of 30 seconds left.
pub const COMMAND_RECONNECT_PAUSE: Duration = Duration::from_secs(15);

/// First and longest pause before a batch is sent again that the centre could not take now.
pub const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));

/// First and longest pause between two questions for metadata.
pub const METADATA_PAUSE: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(30));

/// Brokers that are asked before the centre counts as restored or truncated. At the bound: the
/// others are not asked, because each costs a connection.
pub const CROSS_CHECK_BROKERS_MAX: usize = 5;

/// A request for metadata that is repeated after a longer pause may also wait for a fetch to end.
pub const URGENT_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Time for which a request waits for a spare connection. Then another broker is tried.
pub const SPARE_PATIENCE: Duration = Duration::from_secs(5);

/// Time after its failure in which a broker gets no spare connection.
pub const SPARE_PAUSE: Duration = Duration::from_secs(25);

/// Mean time between the spare connections of an idle downlink: 250 kB a month. At the bound: it
/// asks the brokers that it fetches from.
pub const IDLE_SPARE_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The same for requests that records wait for, by the budget of a standing refusal.
pub const URGENT_SPARE_INTERVAL: Duration = Duration::from_secs(24 * 60);

/// What each refresh by a spare broker contributes to asking a leader whether that broker still
/// belongs to the centre: 360 kB a month, or one in 15 refreshes with three brokers.
pub const SPARE_CHECK_BYTES: u64 = 40;

/// Spare connections that may be opened ahead of either budget.
pub const SPARE_BURST: u32 = 8;

/// Brokers whose addresses are stored. At the bound: those with higher node ids are left out.
pub const KNOWN_BROKERS_MAX: usize = 16;

/// Bytes a day that each kind of standing refusal may cost: of logins, of metadata and of batches.
/// The listing of all topics for a downlink gets the same. At the bound: pauses get longer.
pub const REFUSAL_DAY_BYTES: u32 = 500_000;

/// Refusals in a row that only the back-off delays.
pub const REFUSALS_FREE: u32 = 2;

/// Time after the expected attempt from which a refusal counts as a new one.
pub const REFUSAL_GAP: Duration = Duration::from_secs(300);

/// Pause from which a refused lane frees its batches and needs no connection.
pub const REFUSAL_REST_MIN: Duration = Duration::from_secs(5);

/// A lane waits for its turn among the refused ones at most this many times the age of its refusal.
pub const REFUSAL_TURN_AGES: u32 = 16;

/// Probes after which the refused batch is sent although they fail, which takes about four days.
pub const REFUSAL_PROBES_MAX: u32 = 4000;

/// Probes in a row that miss a refusal before the pause is that for the whole batch.
pub const PROBE_MISSES_MAX: u32 = 2;

/// Time between two requests for the metadata of a partition whose refusal no probe shows: about
/// 200 kB a day. A lane with a shorter pause needs none.
pub const REPLICA_WATCH_INTERVAL: Duration = Duration::from_mins(5);

/// Bytes of a refused batch above which a probe is sent in its place.
pub const PROBED_BATCH_BYTES: usize = 1024;

/// Estimated bytes of a small request, with the headers of TLS, TCP and IP in both directions.
pub const EXCHANGE_BYTES: u64 = 400;

/// Estimated bytes of a connection up to the end of its login, with TLS.
pub const HANDSHAKE_BYTES: u64 = 8 << 10;

/// Connections in a row that end with a Produce request before that counts as a refusal.
pub const DROPPED_PRODUCES_MAX: u32 = 20;

/// Bytes of a list of all topics up to which a downlink asks for it with every Metadata request.
pub const FREE_LISTING_BYTES: u64 = 2048;

/// Partitions from which a downlink uses a fetch session. A broker has few of those.
pub const FETCH_SESSION_PARTITIONS_MIN: usize = 3;

/// Estimated bytes of a partition in a Fetch request and its response.
pub const FETCH_PARTITION_BYTES: u64 = 120;

/// Longest time between two larger lists.
pub const LISTING_INTERVAL_MAX: Duration = Duration::from_secs(86_400);

/// `linger.ms` from which waiting records keep no connection open.
pub const LONG_LINGER: Duration = Duration::from_secs(30);

/// How often the watchdog's time doubles while its resets achieve nothing.
pub const WATCHDOG_DOUBLINGS_MAX: u32 = 5;

/// Earlier destinations that a lane remembers. At the bound: the oldest counts as new again.
pub const DESTINATIONS_MAX: usize = 4;

/// Lanes that are considered for one Produce request. At the bound: the others go with the next.
pub const REQUEST_LANES_MAX: usize = 128;

/// Time after which a cursor that nothing followed is written down.
pub const CURSOR_DELAY: Duration = Duration::from_secs(5);

/// On flash, a cursor that has moved by fewer records may wait longer, to save a flush.
pub const SPARSE_RECORDS: i64 = 64;

/// Marks of a lane: one for each third of the time that mirrored records stay, and one. At the
/// bound: the next one is made when the oldest has gone.
pub const MARKS_MAX: usize = 4;

/// Shortest time between two marks of a lane: each is a state record of its own.
pub const MARK_PAUSE_MIN: Duration = Duration::from_secs(5);

/// Default of the time that a record stays after it was mirrored.
pub const KEEP_DEFAULT: Duration = Duration::from_secs(3600);

/// Pause before a state record is written again that could not be made durable.
pub const WRITE_PAUSE: Duration = Duration::from_secs(1);

/// Age of a batch's largest timestamp, ms, from which its producer may be forgotten at any time
/// (Kafka forgets after 24 h, counted from that timestamp).
pub const PRODUCER_SAFE_MS: i64 = 12 * 3600 * 1000;

/// Time since the last acknowledgement in which the centre surely knows the producer still; far
/// below Kafka's 24 hours.
pub const PROVEN_TIME: Duration = Duration::from_secs(3600);

/// A timestamp within this distance, ms, counts as the present. Kafka 4 refuses one hour ahead.
pub const FUTURE_MAX_MS: i64 = 5 * 60 * 1000;

/// How slow a clock that is set may be, ms. Timestamps further ahead of it are always set to the
/// present, because they would block the retention of a centre that accepts them.
pub const CLOCK_SLOW_MAX_MS: i64 = 5 * 365 * 24 * 3600 * 1000;

/// How long a lane remembers the limits that refused timestamps have shown. Each refusal costs a
/// batch on the link, and a wrong clock stays wrong for a while.
pub const REFUSED_TIMES_MEMORY: Duration = Duration::from_secs(60);

/// Refused timestamps in a row that are found by halving, because the centre names no record. After
/// that, all timestamps of a refused batch are replaced, or the partition would never catch up.
pub const UNNAMED_REFUSALS_MAX: u32 = 100;

/// How often a mirror whose records wait for evidence checks the clock. Nothing announces a time
/// service, and another shard may read the centre's clock.
pub const EVIDENCE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long records wait for a status record to show the centre's clock, before the mirror asks for
/// it. The centre may deny that request and log the denial.
pub const STATUS_TIME_WAIT: Duration = Duration::from_secs(5);

/// Bytes of a site's name; longer ones are refused.
pub const SITE_BYTES_MAX: usize = 100;

/// Bytes of a topic name; Kafka's own bound.
pub const TOPIC_BYTES_MAX: usize = 249;

/// Target partitions of one topic with the `key` mapping, if memory does not allow all of them.
pub const KEY_LANES_MAX: i32 = 64;

/// The same with enough memory.
pub const WIDE_KEY_LANES_MAX: i32 = 4096;

/// Every so many sends the lowest waiting priority has its turn, so that it does not starve.
pub const LOWEST_PRIORITY_TURN: u32 = 8;

/// Times that a tail check ends in a refusal before the lane takes a new producer id.
pub const TAIL_CHECKS_MAX: u32 = 3;

/// Epochs at which a new producer id may start. The upper half of the range is left for bumps.
pub const FIRST_EPOCHS: i64 = 16_384;

/// Time in which a batch that the leader has appended is usually replicated or discarded: Kafka
/// drops a follower from the in-sync replicas after 1.5 times `replica.lag.time.max.ms` at the
/// latest. A batch whose resend may not be recognised waits this long to appear below the high
/// watermark.
pub const REPLICATION_TIME: Duration = Duration::from_secs(45);

/// Time for which a partition keeps a fallback codec. Then the configured one is tried again, which
/// costs one refused batch.
pub const CODEC_FALLBACK_TIME: Duration = Duration::from_secs(6 * 3600);

/// A target must accept this many times the bytes of a batch that was too large before larger ones
/// are tried again. With all batches in flight refused, those attempts cost 4 % of the traffic.
pub const SIZE_PROBE_SHARE: usize = 128;

/// Time over which Kafka measures a client's rate, by default.
pub const QUOTA_WINDOW: Duration = Duration::from_secs(10);

/// The lowest bound on the unanswered bytes to a broker that throttles. A neighbour's backlog
/// causes a pause of seconds after each request, however small, and a site must still keep up.
pub const THROTTLED_BYTES_MIN: u64 = 64 << 10;

/// Longest `throttle_time_ms` that is honoured; a larger value must not stop the mirror for days.
pub const THROTTLE_MAX: Duration = Duration::from_secs(300);

/// Bytes above which the size of a batch may be the reason that its connection is lost.
pub const LARGE_BATCH_BYTES: usize = 16 << 10;

/// Connections lost in a row with the same large batch after which each further attempt is preceded
/// by an empty Produce request, and counts only if that was answered.
pub const LOSSES_BEFORE_PROBE: u32 = 2;

/// Such losses after which a batch of several records is split.
pub const LOSSES_BEFORE_SPLIT: u32 = 6;

/// Such losses after which a single record becomes a dead letter. High, so that a link that is only
/// unreliable rarely gets there.
pub const LOSSES_BEFORE_DEAD_LETTER: u32 = 16;

/// Bytes per second of the slowest supported link, 8 kbit/s. A large batch that was lost once gets
/// the time that it takes at this rate before its request times out.
pub const SLOWEST_LINK_BYTES: u64 = 1000;

/// Time in which the same warning is logged once.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Different warnings of one kind in that time. At the bound: further ones are only in the status.
pub const WARNINGS_PER_KIND_MAX: usize = 8;

const _: () = assert!(BATCH_BYTES_DEFAULT < REQUEST_BYTES_MAX);
const _: () = assert!(REQUEST_BYTES_MAX < RESPONSE_BYTES_MAX);

/// Partitions of a status topic that a mirror creates. They spread the connections of a fleet.
pub const STATUS_PARTITIONS: i32 = 6;

/// First and longest pause before a status record that failed is tried again. The next record does
/// not wait for it.
pub const STATUS_RETRY_PAUSE: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(3600));

/// Longest wait for a status record that replaces an outdated one. Then that one is sent.
pub const STATUS_UPDATE_WAIT: Duration = Duration::from_secs(5);

/// Missing schemas that a downlink remembers for one partition. One that is displaced is listed
/// again with its next record.
pub const MISSING_SCHEMAS_MAX: usize = 64;

/// First and longest pause after the centre's registry has not given a schema an id. Each attempt
/// costs a metered link several kilobytes, and a refusal lasts until an operator acts.
pub const SCHEMA_RETRY_PAUSE: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(300));

/// Bytes in a month for reading the settings of targets again, for all shards of a site together.
/// At the bound: the reads become rarer.
pub const TARGET_CHECK_MONTH_BYTES: u64 = 400_000;

/// One in so many of the forwarded bytes is added to that budget. With a monthly cap, the budget is
/// at most this share of the cap.
pub const TARGET_CHECK_SHARE: u32 = 256;
