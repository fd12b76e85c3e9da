//! The settings of a log, from those of its topic.

use std::sync::Arc;
use std::time::Duration;

use kafka_lite::catalog::{is_bookkeeping, is_internal};
use kafka_lite::topic_config::TopicConfig;
use storage_journal::options::LogConfig;

/// The part of a topic's configuration that the log follows. What the broker keeps for itself is
/// always flushed before it counts.
pub(crate) fn log_config(topic: &str, config: &Arc<TopicConfig>) -> LogConfig {
    let base = LogConfig {
        segment_bytes: config.segment_bytes,
        uses_reserve: is_bookkeeping(topic),
        ..LogConfig::default()
    };
    if is_internal(topic) || config.is_durable_before_acknowledge() {
        return base;
    }
    LogConfig {
        flush_messages: u64::try_from(config.flush_messages).unwrap_or(1),
        flush_interval: Duration::from_millis(u64::try_from(config.flush_ms).unwrap_or(0)),
        ..base
    }
}
