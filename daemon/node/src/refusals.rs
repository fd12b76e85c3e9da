//! The limits at which partitions and the catalog refuse or drop something, for every writer.

use daemon_node_base::limit_events::Limit;
use kafka_lite::catalog::CatalogLimit;
use kafka_lite::record_batch::{BatchReadError, DecompressError, ProduceFault, RecordFault};

use crate::partition::Partition;

static MAX_MESSAGE_BYTES: Limit = Limit::new(
    "max_message_bytes",
    "batch refused: too large",
    "raise the topic's max.message.bytes or the broker's message.max.bytes",
);
static DECOMPRESSED_BYTES: Limit = Limit::new(
    "decompressed_bytes",
    "batch refused: too large to decompress",
    "send smaller batches or raise `memory`",
);
static MESSAGE_TIMESTAMP: Limit = Limit::new(
    "message_timestamp",
    "batch refused: timestamp out of range",
    "check the clocks, or raise the topic's message.timestamp.after.max.ms or \
     message.timestamp.before.max.ms",
);
pub(crate) static APPEND_QUEUE: Limit = Limit::new(
    "append_queue",
    "batch refused: too many batches wait for a slow or full disk (backpressure)",
    "check the disk or raise `memory`",
);
pub(crate) static DISK_SPACE: Limit = Limit::new(
    "disk_space",
    "batch refused: no space on disk",
    "free space, lower retention or raise storage.bytes.max",
);
/// The disk limit has deleted records.
pub static STORAGE_BYTES_MAX: Limit = Limit::new(
    "storage_bytes_max",
    "storage.bytes.max reached: deleting the oldest records",
    "raise storage.bytes.max to keep more",
);
/// A segment could not be packed.
pub static PACKING: Limit = Limit::new(
    "packing",
    "failed to pack a segment",
    "check the disk, and that storage.reserve.bytes is free",
);
static PARTITIONS: Limit = Limit::new(
    "partitions",
    "new partitions refused: too many in total",
    "raise `memory`, or reduce the largest user of the memory pool",
);
static PARTITIONS_PER_TOPIC: Limit = Limit::new(
    "partitions_per_topic",
    "new partitions refused: too many for one topic",
    "the limit is fixed, use several topics",
);
static PARTITIONS_PER_USER: Limit = Limit::new(
    "partitions_per_user",
    "new partitions refused: too many for one user",
    "delete topics of that user, or raise max.partitions.per.user or `memory`",
);
static TOPIC_CONFIG_BYTES: Limit = Limit::new(
    "topic_config_bytes",
    "topic configs refused: too large in total",
    "remove configs or raise `memory`",
);
static METADATA_ENTRY_BYTES: Limit = Limit::new(
    "metadata_entry_bytes",
    "metadata entry refused: too large, alone or in total",
    "remove entries that are no longer needed, or raise `memory` for users and ACLs",
);

/// Exports the counters of these limits.
pub fn register() {
    let all = [
        &MAX_MESSAGE_BYTES,
        &DECOMPRESSED_BYTES,
        &MESSAGE_TIMESTAMP,
        &APPEND_QUEUE,
        &DISK_SPACE,
        &STORAGE_BYTES_MAX,
        &PACKING,
        &PARTITIONS,
        &PARTITIONS_PER_TOPIC,
        &PARTITIONS_PER_USER,
        &TOPIC_CONFIG_BYTES,
        &METADATA_ENTRY_BYTES,
    ];
    all.into_iter().for_each(Limit::register);
}

/// Reports a refused batch if the cause is a limit and not invalid content.
pub(crate) fn report_batch(partition: &Partition, fault: &ProduceFault) {
    let limit = match (fault, fault.record_faults().first()) {
        (ProduceFault::TooLarge { .. } | ProduceFault::TooLargeRecompressed { .. }, _) => {
            &MAX_MESSAGE_BYTES
        }
        (
            ProduceFault::Records(BatchReadError::Decompress(DecompressError::TooLarge { .. })),
            _,
        ) => &DECOMPRESSED_BYTES,
        (_, Some(RecordFault::Timestamp { .. })) => &MESSAGE_TIMESTAMP,
        _ => return,
    };
    limit.reached(format_args!("partition {partition:?}: {fault}"));
}

/// Reports a change that a planner refused; for `Planner::with_limit_observer`.
pub fn report_catalog(limit: CatalogLimit, message: &str) {
    let limit = match limit {
        CatalogLimit::Partitions => &PARTITIONS,
        CatalogLimit::PartitionsPerTopic => &PARTITIONS_PER_TOPIC,
        CatalogLimit::PartitionsPerUser => &PARTITIONS_PER_USER,
        CatalogLimit::ConfigBytes => &TOPIC_CONFIG_BYTES,
        CatalogLimit::EntryBytes => &METADATA_ENTRY_BYTES,
    };
    limit.reached(message);
}
