//! Bounds of the mirrors: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// Bytes that are read at a time when the progress of mirrors is loaded.
pub(crate) const MIRROR_STATE_READ_BYTES: usize = 256 * 1024;

/// Time for which a batch waits for more records from the bucket. Then it is sent as it is.
pub(crate) const MIRROR_MORE_RECORDS_TIMEOUT: Duration = Duration::from_millis(200);

/// Time for which a mirror with a new name waits for the centre, if its `bootstrap` is the old one.
pub(crate) const RENAME_PATIENCE: Duration = Duration::from_secs(5);

/// Pause before the topic with the progress of mirrors is looked for again.
pub(crate) const MIRROR_STATE_RETRY: Duration = Duration::from_secs(1);

/// Attempts to read the original of a record that a downlink has fetched, [`MIRROR_STATE_RETRY`]
/// apart. Then it counts as no longer stored, so that a corrupt segment blocks no downlink.
pub(crate) const MIRROR_ORIGINAL_READ_ATTEMPTS: usize = 5;

/// How long the downlink waits for the leader that has an original: a silent node, and then a
/// failover. After that the original counts as no longer stored.
pub(crate) const MIRROR_ORIGINAL_LEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// Bearer tokens that a shard's mirrors fetch at the same time, each on a thread: without an
/// answer that takes tens of seconds. Further ones wait.
pub(crate) const MIRROR_LOOKUP_THREADS: usize = 4;

/// Time for a broker or its proxy to accept a connection at any address; then the attempt fails.
pub(crate) const MIRROR_DIAL_TIMEOUT: Duration = Duration::from_secs(15);

/// Time in which the centre must acknowledge what was sent on a connection, in TCP's sense; then
/// the system ends it. A link that swallows everything is found by this.
pub(crate) const MIRROR_SEGMENT_TIMEOUT: Duration = Duration::from_secs(45);

/// Silence of a centre that owes an answer, beyond the time that it may hold it back, after which
/// TCP asks whether it is still there, and the time between two such questions. What is not
/// answered ends the connection when it was silent for [`MIRROR_SEGMENT_TIMEOUT`].
pub(crate) const MIRROR_PROBE_PAUSES: (Duration, Duration) =
    (Duration::from_secs(30), Duration::from_secs(5));

/// Answers of the centre up to this size are read without asking the budget of mirrors: the
/// connections of a mirror are few.
pub(crate) const MIRROR_SMALL_RESPONSE_BYTES: usize = 16 * 1024;

/// Time after which a mirror hears what has come of an answer that is not whole yet. Far below the
/// time that it waits for a sign of life, and long enough that no quick link is slowed down.
pub(crate) const MIRROR_ARRIVING_PAUSE: Duration = Duration::from_secs(10);

/// Pause of a mirror between two looks at a partition that grows: many commits are one look.
pub(crate) const MIRROR_WATCH_PAUSE: Duration = Duration::from_millis(10);

/// Time after which a query of a verification is checked again without a response: the link may
/// have failed.
pub(crate) const MIRROR_QUERY_PAUSE: Duration = Duration::from_millis(100);

/// How long a request waits for the state partition to get a leader; a failover takes less.
pub(crate) const MIRROR_LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for another node to store or read mirror state, on a slow card. Then the caller retries.
pub(crate) const MIRROR_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for another node to respond to the operator's request; below the admin API's own timeout.
pub(crate) const MIRROR_CONTROL_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which a stopping member stays for the last connection events of the MQTT home.
pub(crate) const MIRROR_HOME_EVENTS_WAIT: Duration = Duration::from_millis(1500);

/// Pause between two checks whether the last connection events have been sent, before a stop.
pub(crate) const MIRROR_LAST_EVENTS_PAUSE: Duration = Duration::from_millis(20);

/// Time that a stopping mirror waits for responses and writes. Then the next one recovers as after
/// a crash.
pub(crate) const MIRROR_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause between two checks of a stopping mirror.
pub(crate) const MIRROR_STOP_PAUSE: Duration = Duration::from_millis(2);

/// Claims and writes of state that a shard has under way. Further ones wait, with little memory.
pub(crate) const MIRROR_STATE_REQUESTS_MAX: u64 = 64;

/// Pause before a partition is claimed again; short, because nothing is mirrored until then.
pub(crate) const MIRROR_CLAIM_RETRY: Duration = Duration::from_millis(200);

/// Time between a shard's polls for the pause, rate and monthly cap of a cluster. The cap can be
/// exceeded by what the other shards send in that time.
pub(crate) const MIRROR_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time for a TLS handshake, beyond which the connection fails. The mirror gives a connection up
/// earlier if nothing at all comes.
pub(crate) const MIRROR_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(300);

/// Shortest pause before a bearer token is requested again after a failure.
pub(crate) const MIRROR_TOKEN_RETRY: Duration = Duration::from_secs(2);

/// Time that the operator's request waits for a mirror that is still loading its state; it is then
/// refused. Below the admin API's own timeout.
pub(crate) const MIRROR_LOADING_TIMEOUT: Duration = Duration::from_secs(4);

/// Pause between two looks at an uplink that is being checked for another node.
pub(crate) const MIRROR_LINK_CHECK_PAUSE: Duration = Duration::from_millis(100);

/// Time for the leader of a partition to store a replay; below the admin API's own timeout.
pub(crate) const MIRROR_REPLAY_TIMEOUT: Duration = Duration::from_secs(4);

/// The part of that time in which the centre may describe the target.
pub(crate) const MIRROR_DESCRIBE_TIMEOUT: Duration = Duration::from_millis(2500);

/// First and longest pause while a downlink waits for the centre's schema registry.
pub(crate) const MIRROR_SCHEMA_PAUSE: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(60));

/// Time between two checks that the centre's registry still has a schema, while records flow, and
/// the longest pause before it is asked again for one that it lacks.
pub(crate) const MIRROR_SCHEMA_CHECK_INTERVAL: Duration = Duration::from_secs(900);

/// Longest pause between two failed checks while records wait for one.
pub(crate) const MIRROR_SCHEMA_CHECK_PAUSE_MAX: Duration = Duration::from_secs(300);

/// Mirrors of one shard that can wait for their schema registries at once.
pub(crate) const MIRROR_REGISTRY_THREADS: usize = 8;

/// Time that forwarding waits for such a check.
pub(crate) const MIRROR_SCHEMA_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// What that time rises to for a registry whose responses are slow.
pub(crate) const MIRROR_SCHEMA_CHECK_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// Checks that may fail in a row without a warning. Their pauses add up to at least five minutes.
pub(crate) const MIRROR_SCHEMA_CHECK_FAILURES_MAX: u32 = 6;

/// Ids in the keys, or in the values, of one batch of a downlink that the centre's registry may not
/// know. Further ones are asked for later, unless they look like binary keys.
pub(crate) const MIRROR_UNKNOWN_IDS_MAX: usize = 8;

/// Ids of a downlink's records that a shard remembers. Above it they are looked up again.
pub(crate) const MIRROR_FETCHED_IDS_MAX: usize = 1_000;

/// How long the verdict warns after timestamps were replaced. Each further refusal of
/// the centre renews it, and a change of the clock ends it.
pub(crate) const UNTIMED_WARNING_TIME: Duration = Duration::from_secs(3600);

/// Changes of the writer that are remembered for one dead-letter topic, about 60 bytes each. Later
/// letters count for every mirror of that topic.
pub(crate) const LETTER_RUNS_MAX: usize = 4096;

/// Writers of one dead-letter topic whose last cause is remembered. The advice for earlier ones
/// names none.
pub(crate) const LETTER_CAUSES_MAX: usize = 8;

/// Bytes of such a cause, which crosses the link in each status record. The rest is cut off.
pub(crate) const LETTER_CAUSE_BYTES_MAX: usize = 300;

/// Pause before the addresses of the centre's brokers are written again, as on a full disk.
pub(crate) const BROKERS_WRITE_RETRY: Duration = Duration::from_secs(300);

/// Partitions that a mirror claims at once on a shard, so that a start takes little more memory
/// than their lanes. The others wait for the next flush.
pub(crate) const MIRROR_CLAIMS_MAX: u64 = 512;
