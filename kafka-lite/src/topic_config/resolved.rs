//! The configs of a topic as typed values.
//!
//! What it is        what partitions work with: resolved once when configs change.
//! What it is not    a place of defaults: they come from the table and the layers.
//! Invariants        1. resolution cannot fail.
//! Source            Kafka 4.3 `LogConfig`.

use super::ConfigMap;
use super::definition::{is_true, words_of};
use super::layers::ConfigLayers;
use super::tiering::Tiering;
use super::topic_table::topic_config;
use crate::limits::INTERNAL_BATCH_BYTES_MAX;
use crate::record_batch::{Compression, TargetCompression, TimestampType};

/// What happens to old records; both may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// Segments go by retention.
    pub is_delete: bool,
    /// Only the last record per key stays.
    pub is_compact: bool,
}

/// What a topic requires of clients' records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaValidation {
    /// `confluent.key.schema.validation`.
    pub requires_key_id: bool,
    /// `confluent.value.schema.validation`.
    pub requires_value_id: bool,
    /// `sluice.value.schema.subject`.
    pub json_subject: Option<String>,
}

impl SchemaValidation {
    /// Whether a topic sets one of these configs, which have no defaults in the broker's.
    #[must_use]
    pub fn may_be_set(topic: &ConfigMap) -> bool {
        topic.keys().any(|name| name.contains(".schema."))
    }
}

/// Configs of one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicConfig {
    /// `cleanup.policy`.
    pub cleanup_policy: CleanupPolicy,
    /// `sluice.compact.undelivered`.
    pub compacts_undelivered: bool,
    /// `compression.type` with its level; `None` is `producer`.
    pub compression: Option<TargetCompression>,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
    /// `file.delete.delay.ms`.
    pub file_delete_delay_ms: i64,
    /// `flush.messages`: 1 acknowledges only what is on stable storage.
    pub flush_messages: i64,
    /// `flush.ms`: counts when `flush_messages` is larger than 1.
    pub flush_ms: i64,
    /// `max.compaction.lag.ms`.
    pub max_compaction_lag_ms: i64,
    /// `max.message.bytes`: size of a whole batch, inclusive.
    pub max_message_bytes: u32,
    /// `message.timestamp.after.max.ms`.
    pub message_timestamp_after_max_ms: i64,
    /// Whether the topic or the broker sets `message.timestamp.after.max.ms`.
    pub is_timestamp_after_max_set: bool,
    /// `message.timestamp.before.max.ms`.
    pub message_timestamp_before_max_ms: i64,
    /// `message.timestamp.type`.
    pub message_timestamp_type: TimestampType,
    /// `min.cleanable.dirty.ratio`, from 0 to 1.
    pub min_cleanable_dirty_ratio: f64,
    /// `min.compaction.lag.ms`.
    pub min_compaction_lag_ms: i64,
    /// `min.insync.replicas`.
    pub min_insync_replicas: u32,
    /// `preallocate`.
    pub is_preallocated: bool,
    /// `retention.bytes`; `None` is no limit.
    pub retention_bytes: Option<u64>,
    /// `retention.ms`; `None` is no limit.
    pub retention_ms: Option<i64>,
    /// `segment.bytes`.
    pub segment_bytes: u32,
    /// `segment.index.bytes`.
    pub segment_index_bytes: u32,
    /// `segment.jitter.ms`.
    pub segment_jitter_ms: i64,
    /// `segment.ms`.
    pub segment_ms: i64,
    /// `remote.*` and `local.retention.*`.
    pub tiering: Tiering,
    /// `None` if it requires nothing.
    pub validation: Option<SchemaValidation>,
}

impl TopicConfig {
    /// Resolves the configs of a topic through the layers.
    #[must_use]
    pub fn resolve(topic: &ConfigMap, layers: &ConfigLayers<'_>) -> Self {
        let text = |name: &str| {
            topic_config(name)
                .map(|definition| layers.topic_value(definition, topic))
                .unwrap_or_default()
        };
        let long = |name: &str| text(name).trim().parse::<i64>().unwrap_or_default();
        let size = |name: &str| u32::try_from(long(name)).unwrap_or_default();
        let policy = text("cleanup.policy");
        let has_policy = |word: &str| words_of(&policy).any(|found| found == word);
        let is_append_time = text("message.timestamp.type").trim() == "LogAppendTime";
        let codec = match text("compression.type")
            .trim()
            .to_ascii_lowercase()
            .as_str()
        {
            "uncompressed" => Some(Compression::None),
            name => Compression::from_name(name),
        };
        let with_level = |codec: Compression| {
            let level = long(&format!("compression.{}.level", codec.name()));
            TargetCompression {
                codec,
                level: i32::try_from(level).unwrap_or_default(),
            }
        };
        let subject = text("sluice.value.schema.subject").trim().to_owned();
        let validation = SchemaValidation {
            requires_key_id: is_true(&text("confluent.key.schema.validation")),
            requires_value_id: is_true(&text("confluent.value.schema.validation")),
            json_subject: Some(subject).filter(|subject| !subject.is_empty()),
        };
        Self {
            validation: Some(validation).filter(|one| *one != SchemaValidation::default()),
            compacts_undelivered: is_true(&text("sluice.compact.undelivered")),
            cleanup_policy: CleanupPolicy {
                is_delete: has_policy("delete"),
                is_compact: has_policy("compact"),
            },
            compression: codec.map(with_level),
            delete_retention_ms: long("delete.retention.ms"),
            file_delete_delay_ms: long("file.delete.delay.ms"),
            flush_messages: long("flush.messages"),
            flush_ms: long("flush.ms"),
            max_compaction_lag_ms: long("max.compaction.lag.ms"),
            max_message_bytes: size("max.message.bytes"),
            message_timestamp_after_max_ms: long("message.timestamp.after.max.ms"),
            is_timestamp_after_max_set: topic_config("message.timestamp.after.max.ms")
                .is_some_and(|definition| layers.configured_value(definition, topic).is_some()),
            message_timestamp_before_max_ms: long("message.timestamp.before.max.ms"),
            message_timestamp_type: if is_append_time {
                TimestampType::LogAppendTime
            } else {
                TimestampType::CreateTime
            },
            min_cleanable_dirty_ratio: text("min.cleanable.dirty.ratio")
                .trim()
                .parse()
                .unwrap_or_default(),
            min_compaction_lag_ms: long("min.compaction.lag.ms"),
            min_insync_replicas: size("min.insync.replicas"),
            is_preallocated: is_true(&text("preallocate")),
            retention_bytes: u64::try_from(long("retention.bytes")).ok(),
            retention_ms: Some(long("retention.ms")).filter(|limit| *limit >= 0),
            segment_bytes: size("segment.bytes"),
            segment_index_bytes: size("segment.index.bytes"),
            segment_jitter_ms: long("segment.jitter.ms"),
            segment_ms: long("segment.ms"),
            tiering: Tiering::resolve(text),
        }
    }

    /// Resolves the configs of what the broker keeps for itself: as [`TopicConfig::resolve`], but
    /// limits that are meant for clients neither refuse its records nor keep them from compaction.
    #[must_use]
    pub fn resolve_internal(topic: &ConfigMap, layers: &ConfigLayers<'_>) -> Self {
        let config = Self::resolve(topic, layers);
        Self {
            // As in Kafka, a broker-wide codec does not apply to internal topics.
            compression: None,
            validation: None,
            max_message_bytes: config.max_message_bytes.max(INTERNAL_BATCH_BYTES_MAX),
            message_timestamp_after_max_ms: i64::MAX,
            is_timestamp_after_max_set: true,
            message_timestamp_before_max_ms: i64::MAX,
            min_compaction_lag_ms: 0,
            min_cleanable_dirty_ratio: config.min_cleanable_dirty_ratio.min(0.5),
            ..config
        }
    }

    /// Returns the age, ms, at which the segment that is written is closed: `segment.ms`, and for
    /// compacted topics at most `max.compaction.lag.ms`, as compaction takes closed segments only.
    #[must_use]
    pub fn segment_age_max_ms(&self) -> i64 {
        if self.cleanup_policy.is_compact {
            return self.segment_ms.min(self.max_compaction_lag_ms);
        }
        self.segment_ms
    }

    /// Returns whether an acknowledgement waits for stable storage (all topics that do not ask
    /// otherwise).
    #[must_use]
    pub fn is_durable_before_acknowledge(&self) -> bool {
        self.flush_messages <= 1
    }
}
