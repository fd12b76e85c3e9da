//! Charges the pool for the index and its cache, and gives the index the limits that follow.

use daemon_config::pool::Kind;
use daemon_node::shard::Shard;
use mqtt::retained::{Retained, RetainedLimits};

use super::index;

/// The charge moves in these steps, so that an update of a value takes no lock.
const STEP_BYTES: usize = 16 * 1024;

/// The cache may take the process's memory divided by this, while the pool has space.
const CACHE_MEMORY_DIVISOR: u64 = 16;

fn price(core: &Retained) -> u64 {
    (core.index_bytes() + core.cache_bytes()).next_multiple_of(STEP_BYTES) as u64
}

/// To be called before a message for this topic is loaded or admitted.
pub(super) fn prepare(shard: &Shard, core: &mut Retained, topic: &[u8]) {
    match core.has_space_for(topic) {
        true => charge(shard, core),
        // Others may have given memory back.
        false => settle(shard, core),
    }
}

/// As [`settle`], if the index has grown or shrunk by a step.
pub(super) fn charge(shard: &Shard, core: &mut Retained) {
    if price(core) != shard.table_bytes(Kind::Retained) {
        settle(shard, core);
    }
}

/// Charges for the index as it is, and lets it grow into what new topics may take.
pub(super) fn settle(shard: &Shard, core: &mut Retained) {
    let charged_bytes = price(core);
    shard.set_table_bytes(Kind::Retained, charged_bytes);
    let ledger = shard.pool().ledger().clone();
    let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
    // Whole steps only, so that the charge for them stays within what is free.
    let free_bytes = ledger.free_bytes_for_new(Kind::Retained);
    let free_bytes = free_bytes - free_bytes % STEP_BYTES as u64;
    let bytes_max = match index(shard).is_loaded.get() {
        true => size(charged_bytes + free_bytes),
        false => size(ledger.load_bytes_max(Kind::Retained)),
    };
    let cache_bytes_max = (shard.process().memory_bytes).div_euclid(CACHE_MEMORY_DIVISOR);
    let cache_bytes = core.cache_bytes().saturating_add(size(free_bytes >> 1));
    core.set_limits(RetainedLimits {
        index_bytes: bytes_max.saturating_sub(core.cache_bytes()),
        cache_bytes: cache_bytes.min(size(cache_bytes_max)),
    });
}
