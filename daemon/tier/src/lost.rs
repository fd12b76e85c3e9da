//! Puts the records of lost objects on the loss list, before any reader skips them.

use std::rc::Rc;

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use storage_policy::losses::Cause;
use storage_segments::disk::Clock;
use tier::TierError;
use tier::extent::Extent;
use tier::footer::ObjectRef;
use tier::loss::Unreadable;
use tier::reader::Reader;

use crate::store::ShardStore;
use crate::{TierService, site};

/// Downloads from `offset` on. Lost records give an extent without blocks.
pub(crate) async fn extent(
    (shard, partition): (&Rc<Shard>, &Partition),
    reader: &Reader<'_, ShardStore>,
    (head, offset): (ObjectRef, i64),
    bytes_max: usize,
) -> Result<Extent, TierError> {
    // What is evicted later may have been repaired, which `head` does not show.
    let local_start = partition.local_start_offset();
    match reader.extent(head, offset, bytes_max).await {
        Ok(extent) if extent.held_offsets().is_empty() => Ok(Extent::empty(
            offset..extent.offsets.end.min(local_start.max(offset + 1)),
        )),
        Ok(extent) => {
            partition.revoke_loss(extent.held_offsets(), Cause::ObjectLost);
            Ok(extent)
        }
        Err(unreadable) if offset >= local_start => Err(unreadable.error()),
        Err(unreadable) => {
            record((shard, partition), reader, &unreadable, local_start).await?;
            Ok(Extent::empty(
                offset..unreadable.offsets.end.min(local_start),
            ))
        }
    }
}

/// Records the unreadable offsets below `local_start` as lost, or fails if they may not be.
pub(crate) async fn record(
    (shard, partition): (&Rc<Shard>, &Partition),
    reader: &Reader<'_, ShardStore>,
    unreadable: &Unreadable,
    local_start: i64,
) -> Result<(), TierError> {
    let end = unreadable.offsets.end.min(local_start);
    if end <= unreadable.offsets.start {
        return Ok(());
    }
    let (suspects, now) = (
        &shard.service::<TierService>().suspects,
        shard.clock().now(),
    );
    let (ownership, site) = site::stored(shard)?;
    if partition.is_listed_as_lost(unreadable.offsets.start..end, Cause::ObjectLost) {
        suspects.resume(now, reader, unreadable);
    }
    (suspects.confirm(now, reader, (&ownership, &site), unreadable)).await?;
    // Retention, another leader or the topic's deletion may have removed the objects on purpose.
    let offsets = unreadable.offsets.start.max(partition.first_offset())..end;
    if offsets.is_empty() || partition.leadership().is_none() || partition.is_deleted() {
        return Err(unreadable.error());
    }
    partition.record_lost_objects(offsets);
    daemon_node::losses::flush(shard).await;
    Ok(())
}
