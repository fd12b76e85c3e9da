//! The records that a mirror may not forward yet, because a transaction before them is open.

use std::sync::Arc;

use admin_api::mirror_status as api;
use daemon_config::mirror::MirrorConfig;
use daemon_node::shard::Shard;
use kafka_lite::producer::OpenTransaction;

use crate::forward::selection::select;

/// What waits on one shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeldBack {
    /// Offsets between the last stable offsets and the high watermarks.
    pub(crate) records: u64,
    /// The oldest open transaction, with its topic and partition.
    oldest: Option<(OpenTransaction, Arc<str>, i32)>,
}

impl HeldBack {
    pub(crate) fn of(shard: &Shard, config: &MirrorConfig) -> Self {
        let mut held = Self::default();
        for partition in shard.state().partitions().all() {
            let is_read = || {
                partition.is_ready()
                    && select(shard, config, partition.topic())
                        .priority()
                        .is_some()
            };
            let open = partition.oldest_open_transaction();
            let Some(open) = open.filter(|_| is_read()) else {
                continue;
            };
            let stable_end = partition.last_stable_offset();
            held.records += partition.high_watermark().abs_diff(stable_end);
            if (held.oldest.as_ref()).is_none_or(|(oldest, ..)| oldest.age_ms < open.age_ms) {
                held.oldest = Some((open, Arc::clone(partition.topic()), partition.index()));
            }
        }
        held
    }

    /// The age of the oldest open transaction; 0 without one.
    pub(crate) fn age_seconds(&self) -> u64 {
        let age_ms = self.oldest.as_ref().map_or(0, |(open, ..)| open.age_ms);
        u64::try_from(age_ms).unwrap_or(0).div_euclid(1000)
    }

    /// The oldest open transaction, as `GET /mirrors` lists it.
    pub(crate) fn oldest_transaction(&self) -> Option<api::OpenTransaction> {
        let (open, topic, partition) = self.oldest.as_ref()?;
        Some(api::OpenTransaction {
            topic: topic.to_string(),
            partition: *partition,
            producer_id: open.producer_id,
            first_offset: open.first_offset,
            age_seconds: self.age_seconds(),
        })
    }
}
