//! The limits and intervals of the schema service, and the events that report them.

use std::time::Duration;

use daemon_node::shard::Shard;
use daemon_node_base::limit_events::Limit;

use crate::worker::Lane;

/// Time that a request waits for a leader of the topic, which covers a failover.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(8);

/// Time for the leader's response to a request, which may wait for the parsing of others.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Time that a request waits for its commit. On a full disk the commit waits until there is space.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for the leader's response to a lookup. It is short because produced batches wait for it.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which a shard trusts the versions of a subject, or that an id is unknown.
pub(crate) const SUBJECT_AGE_MAX: Duration = Duration::from_secs(2);

/// The same for the schema of an id, which changes only if it is deleted and imported anew.
pub(crate) const SCHEMA_AGE_MAX: Duration = Duration::from_secs(300);

/// Memory of an entry of the cache, apart from its contents.
pub(crate) const CACHE_ENTRY_BYTES: usize = 1024;

/// Memory for a key that another registry has spelt differently, apart from its text.
pub(crate) const OTHER_KEY_BYTES: usize = 384;

/// Bytes at which a batch of the topic is closed. Only a permanent deletion needs several.
pub(crate) const BATCH_BYTES: usize = 128 << 10;

/// Time that a produced batch waits for its validation. Then it gets an error that is retried.
pub(crate) const VALIDATION_WAIT_MAX: Duration = Duration::from_secs(10);

/// Batches that one job of the helper thread validates, which spreads the cost of the hand-over.
pub(crate) const VALIDATED_BATCHES_MAX: usize = 64;

/// Time after which a validation lets the next topic have its turn.
pub(crate) const TURN_TIME: Duration = Duration::from_millis(20);

/// CPU time of one job in the fast lane: the longest that one topic holds up the others.
pub(crate) const FAST_CPU_TIME_MAX: Duration = Duration::from_millis(300);

/// CPU time of one turn from which its topic counts as costly, and uses the slow lane.
pub(crate) const COSTLY_CPU_TIME: Duration = Duration::from_millis(100);

/// Time for which it then does.
pub(crate) const COSTLY_TIME: Duration = Duration::from_secs(300);

/// CPU time for one record, including the parsing of its schema.
pub(crate) const RECORD_CPU_TIME_MAX: Duration = Duration::from_secs(2);

/// CPU time for the records of one batch.
pub(crate) const BATCH_CPU_TIME_MAX: Duration = Duration::from_secs(10);

/// CPU time to parse one schema, or to compare two.
pub(crate) const SCHEMA_CPU_TIME_MAX: Duration = Duration::from_secs(4);

/// Time after which a request starts no further job, because its client is about to give up.
pub(crate) const PARSING_TIME_MAX: Duration = Duration::from_secs(15);

/// Time without a job after which a parser's process is ended.
pub(crate) const PARSER_IDLE_TIME: Duration = Duration::from_secs(30);

/// Processes of the fast lane on the largest machine.
pub(crate) const FAST_PARSERS_MAX: usize = 64;

/// Processes of the fast lane: one for each 256 MiB. Further shards share them.
pub(crate) fn fast_parsers(shard: &Shard) -> usize {
    let fitting = usize::try_from(shard.process().memory_bytes >> 28).unwrap_or(usize::MAX);
    fitting.clamp(1, FAST_PARSERS_MAX)
}

/// Memory of a parser's process: 8 and 24 MiB of 130 MB. Both fit into the 30 % above the mark at
/// which the shards tighten their budgets.
pub(crate) fn parser_bytes_max(shard: &Shard, lane: Lane) -> u64 {
    let share = (shard.process().memory_bytes >> 5).clamp(8 << 20, 32 << 20);
    if lane == Lane::Fast { share } else { 3 * share }
}

/// Time after which one read of the page decodes no further record.
pub(crate) const DECODING_TIME_MAX: Duration = Duration::from_secs(2);

/// Schemas with which one read of the page is decoded. Records of others are shown as bytes.
pub(crate) const DECODED_SCHEMAS_MAX: usize = 16;

/// Bytes of JSON that one read of the page is decoded to. Further records are shown as bytes.
pub(crate) const DECODED_BYTES_MAX: usize = 2 << 20;

/// Memory of the index: 3 MB of 130 MB. A registration above it is refused.
pub(crate) fn index_bytes_max(shard: &Shard) -> usize {
    usize::try_from(shard.process().memory_bytes.div_euclid(43)).unwrap_or(usize::MAX)
}

/// Memory of a shard's cache: 1 MB of 130 MB. Above it the least recently used entry is dropped.
pub(crate) fn cache_bytes_max(shard: &Shard) -> usize {
    let shards = usize::from(shard.shard_count().max(1));
    index_bytes_max(shard).div_euclid(3 * shards)
}

pub(crate) static FAILED: Limit = Limit::new(
    "schema_registry_failed",
    "the schema registry cannot serve a request",
    "the log names the cause",
);
pub(crate) static TOO_LARGE: Limit = Limit::new(
    "schema_registry_size",
    "the schema registry refused a request above one of its limits",
    "delete unused versions permanently, or raise `memory`",
);
pub(crate) static INVALID_RECORD: Limit = Limit::new(
    "schema_validation",
    "a record that does not follow its topic's schema was refused",
    "the log names the topic and the violation",
);
pub(crate) static PARSER_ENDED: Limit = Limit::new(
    "schema_parser",
    "a schema or a record crashed the schema parser, or exceeded its time or memory, and was refused",
    "the client's error names the limit; simplify the schema or its patterns",
);
pub(crate) static SKIPPED: Limit = Limit::new(
    "schema_record_skipped",
    "a record in _schemas is no record of a registry and was skipped",
    "find out which client wrote to the topic while the registry was off",
);

pub(crate) fn register() {
    for limit in [
        &FAILED,
        &TOO_LARGE,
        &INVALID_RECORD,
        &PARSER_ENDED,
        &SKIPPED,
    ] {
        limit.register();
    }
}
