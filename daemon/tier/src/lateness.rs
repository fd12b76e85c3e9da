//! Notes by when each partition's records should be uploaded. It is a task of its own, because the
//! upload task may wait for the link or the store for any time.

use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_runtime::task;
use storage_segments::disk::Clock;

use crate::limits::{BUSY_TICK, IDLE_TICK};
use crate::{TierService, log_id};

/// Runs until the broker stops.
pub(crate) async fn run(shard: Rc<Shard>) {
    let (service, interval) = (
        shard.service::<TierService>(),
        shard.config().tier.upload_interval,
    );
    let mut deadlines = BTreeMap::new();
    while !shard.is_stopping() {
        task::sleep(interval.clamp(BUSY_TICK, IDLE_TICK)).await;
        let (mut before, now, mut latest) =
            (std::mem::take(&mut deadlines), shard.clock().now(), None);
        for partition in shard.state().partitions().all() {
            let tiering = partition.config().tiering;
            if !tiering.is_enabled() || tiering.is_copy_disabled || !partition.is_ready() {
                continue;
            }
            let log = log_id(&partition, tiering.series);
            let uploaded_end = partition.last_tiered_offset().map_or(0, |last| last + 1);
            let pending =
                uploaded_end.max(partition.local_start_offset())..partition.last_stable_offset();
            let mut own: tier::deadline::Deadlines = before.remove(&log).unwrap_or_default();
            own.handle_sample(now, pending.clone(), interval);
            let seconds = own.lateness(now, pending.start).as_secs();
            let name = || format!("{}-{}", partition.topic(), partition.index());
            latest = latest.max((seconds > 0).then(|| Late {
                seconds,
                partition: name(),
            }));
            deadlines.insert(log, own);
        }
        service.late.replace(latest);
    }
}

/// The partition whose upload is the most overdue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct Late {
    /// By how much.
    pub seconds: u64,
    /// `TOPIC-PARTITION`
    pub partition: String,
}
