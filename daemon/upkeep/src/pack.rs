//! Packing: while space is short, the oldest closed segments of the shard are compressed.
//!
//! What it is        one task for each shard, and the wait of whoever would delete records instead.
//! What it is not    the format or the change of files: those are `storage`'s.
//! Invariant         only committed records are packed, and each replica packs for itself.

use std::cell::Cell;
use std::rc::Rc;

use daemon_config::PackMode;
use daemon_node::partition::Partition;
use daemon_node::refusals::PACKING;
use daemon_node::shard::Shard;
use daemon_node_base::limits::{PACK_ACTIVE_BYTES_MIN, PACK_PAUSE, ROOM_RETRY_PAUSE};
use daemon_runtime::metrics::{Collector, Family, Kind};
use kafka_lite::order::StableSort;
use storage::{ChangeError, PackOutcome};
use storage_policy::packing;
use storage_policy::packing::{PackerState, WaitEnd};
use storage_segments::disk::DiskError;
use storage_segments::disk_budget::DiskBudget;
use storage_segments::segment::ClosedSegment;
use tracing::{debug, info};

use super::{is_kept_whole, is_sound};

/// The state of a shard's packing.
#[derive(Default)]
pub(crate) struct Packing {
    packer: PackerState,
    skipped_count: Cell<u64>,
}

fn state(shard: &Shard) -> &Packing {
    &super::room_orders(shard).packing
}

fn budget(shard: &Shard) -> &DiskBudget {
    shard.storage().disk_budget()
}

/// Runs until the process ends.
pub(super) async fn run(shard: Rc<Shard>) {
    let weak = Rc::downgrade(&shard);
    shard.register_collector(move |collector| {
        if let Some(shard) = weak.upgrade() {
            collect(&shard, collector);
        }
    });
    if shard.config().storage_pack == PackMode::Off {
        return;
    }
    let run_round = async || match round(&shard).await {
        true => PACK_PAUSE,
        false => ROOM_RETRY_PAUSE,
    };
    let (packer, clock) = (&state(&shard).packer, shard.clock());
    let rounds = packer.run(budget(&shard), &clock, || is_due(&shard), run_round);
    rounds.await;
}

/// Returns whether records must be deleted to free `wanted_bytes` of `storage.bytes.max`, because
/// no shard has anything left to pack.
pub(super) async fn must_delete(shard: &Rc<Shard>, limit_bytes: u64, wanted_bytes: u64) -> bool {
    let has_space = move |shard: &Shard| {
        let used_bytes = shard.process().disk_use.bytes();
        used_bytes.saturating_add(wanted_bytes) <= limit_bytes
    };
    if shard.config().storage_pack == PackMode::Off {
        return !has_space(shard);
    }
    let wait = move |shard: Rc<Shard>| async move {
        let packer = &state(&shard).packer;
        packer.wait(budget(&shard), || has_space(&shard)).await
    };
    let wait_for_packers = async || {
        let shards = 0..shard.shard_count();
        let waits: Vec<_> = shards.map(|id| shard.call_async(id, wait)).collect();
        let mut end = WaitEnd::NothingToPack;
        for wait in waits {
            end = end.max(wait.await);
        }
        end
    };
    packing::must_delete(|| has_space(shard), wait_for_packers).await
}

fn is_due(shard: &Shard) -> bool {
    let is_wanted =
        shard.config().storage_pack == PackMode::Always || budget(shard).has_at_most_left(2);
    is_wanted && !shard.is_stopping()
}

/// Compaction would only unpack the segments again.
fn is_packable(partition: &Partition) -> bool {
    !partition.config().cleanup_policy.is_compact
        && !is_kept_whole(partition)
        && is_sound(partition)
}

fn next_segment(partition: &Partition) -> Option<ClosedSegment> {
    let next = || {
        partition
            .local_log()
            .next_to_pack(partition.high_watermark())
    };
    is_packable(partition).then(next).flatten()
}

/// Packs while it is due and something is left to pack. Returns whether nothing failed.
async fn round(shard: &Shard) -> bool {
    let mut partitions = shard.state().partitions().all();
    let (mut is_flawless, mut has_closed) = (true, false);
    while is_due(shard) {
        let with_age =
            |one: &Rc<Partition>| Some((next_segment(one)?.max_timestamp, Rc::clone(one)));
        let mut oldest: Vec<_> = partitions.iter().filter_map(with_age).collect();
        if oldest.is_empty() {
            if has_closed || !close_active_segments(shard, &partitions).await {
                break;
            }
            has_closed = true;
        }
        oldest.stable_sort_by_key(|(age, _)| *age);
        for (_, partition) in oldest {
            let Some(segment) = next_segment(&partition).filter(|_| is_due(shard)) else {
                continue;
            };
            let result = pack(shard, &partition, segment).await;
            if let Err(error) = &result {
                PACKING.reached(format_args!("partition {partition:?}: {error}"));
                is_flawless = false;
            }
            match result {
                Ok(PackOutcome::Packed | PackOutcome::Skipped) => {}
                Err(ChangeError::Disk(DiskError::Full { .. })) => return false,
                // It gets its next attempt in the next round.
                Ok(PackOutcome::Overtaken) | Err(_) => {
                    partitions.retain(|other| !Rc::ptr_eq(other, &partition));
                }
            }
        }
    }
    is_flawless
}

async fn pack(
    shard: &Shard,
    partition: &Partition,
    segment: ClosedSegment,
) -> Result<PackOutcome, ChangeError> {
    let outcome = partition.local_log().pack(segment).await?;
    let (state, engine) = (state(shard), shard.storage());
    debug!(?partition, segment.base_offset, ?outcome, "packing");
    match outcome {
        PackOutcome::Packed => {
            state.packer.handle_packed();
            if state.packer.packed_count() == 1 {
                info!(
                    ?partition,
                    "packing closed segments to save space (storage.pack)"
                );
            }
            if engine.full_since().is_some() {
                engine.handle_space_freed();
            }
        }
        PackOutcome::Skipped => state.skipped_count.update(|count| count + 1),
        PackOutcome::Overtaken => {}
    }
    Ok(outcome)
}

/// With many partitions, most records may be in active segments. When space is nearly used up, the
/// largest are closed until the others hold an eighth of it. Returns whether it closed any.
async fn close_active_segments(shard: &Shard, partitions: &[Rc<Partition>]) -> bool {
    if !budget(shard).has_at_most_left(8) {
        return false;
    }
    let packable = partitions.iter().filter(|one| is_packable(one));
    let mut active: Vec<_> = packable
        .map(|one| (one.local_log().packable_active_bytes(), one))
        .filter(|(bytes, _)| *bytes >= PACK_ACTIVE_BYTES_MIN)
        .collect();
    active.stable_sort_by_key(|(bytes, _)| *bytes);
    let mut active_bytes: u64 = active.iter().map(|(bytes, _)| bytes).sum();
    let (bytes_max, mut has_closed) = (budget(shard).used_bytes() >> 3, false);
    while active_bytes > bytes_max
        && let Some((bytes, partition)) = active.pop()
    {
        active_bytes -= bytes;
        match partition.local_log().close_segment().await {
            Ok(()) => has_closed = true,
            Err(error) => debug!(?partition, %error, "failed to close a segment for packing"),
        }
    }
    has_closed
}

fn collect(shard: &Shard, collector: &mut Collector) {
    let (mut count, mut stored_bytes, mut unpacked_bytes) = (0, 0, 0);
    shard.storage().visit_packed(&mut |segment| {
        count += 1;
        stored_bytes += segment.stored_bytes();
        unpacked_bytes += u64::from(segment.size_bytes);
    });
    collector.number(&SEGMENTS, &[], count);
    collector.number(&STORED_BYTES, &[], stored_bytes);
    collector.number(&UNPACKED_BYTES, &[], unpacked_bytes);
    let state = state(shard);
    for (result, count) in [
        ("packed", state.packer.packed_count()),
        ("skipped", state.skipped_count.get()),
    ] {
        collector.number(&ATTEMPTS, &[("result", result)], count);
    }
}

static SEGMENTS: Family = Family {
    name: "sluice_storage_packed_segments",
    help: "Segments that are packed.",
    kind: Kind::Gauge,
};
static STORED_BYTES: Family = Family {
    name: "sluice_storage_packed_bytes",
    help: "Bytes of packed segments on disk.",
    kind: Kind::Gauge,
};
static UNPACKED_BYTES: Family = Family {
    name: "sluice_storage_packed_original_bytes",
    help: "Bytes that the packed segments took before.",
    kind: Kind::Gauge,
};
static ATTEMPTS: Family = Family {
    name: "sluice_storage_pack_attempts_total",
    help: "Segments that were packed, or left as they are because they shrink too little.",
    kind: Kind::Counter,
};
