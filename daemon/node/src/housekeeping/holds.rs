//! What the services of a shard together keep from deletion: the strictest hold decides.

use storage::room::Unmirrored;

use crate::partition::Partition;
use crate::shard::Shard;
use crate::shard::service::{RetentionHold, Service};

fn holds(shard: &Shard) -> impl Iterator<Item = &dyn RetentionHold> {
    shard.services().filter_map(Service::retention_hold)
}

/// First offset that some service has not processed.
pub(crate) fn hold_from(shard: &Shard, partition: &Partition) -> Option<i64> {
    holds(shard)
        .filter_map(|hold| hold.hold_from(shard, partition))
        .min()
}

/// First offset that retention by time or size must keep.
pub(super) fn keep_from(shard: &Shard, partition: &Partition) -> Option<i64> {
    holds(shard)
        .filter_map(|hold| hold.keep_from(shard, partition))
        .min()
}

/// Whether held records may be deleted when nothing else frees disk space.
pub(super) fn when_full(shard: &Shard, partition: &Partition) -> Unmirrored {
    let mut lowest = u8::MAX;
    for hold in holds(shard) {
        match hold.when_full(shard, partition) {
            Unmirrored::Stays => return Unmirrored::Stays,
            Unmirrored::Goes { priority } => lowest = lowest.min(priority),
        }
    }
    Unmirrored::Goes { priority: lowest }
}
