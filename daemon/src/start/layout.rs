//! Decides where shards run and where their memory is, and locks the memory of the process.
//!
//! Whatever the system refuses here costs only speed, so the broker starts and reports it. The
//! exception is a `memory.lock` that fails outright.

use std::collections::BTreeSet;
use std::io;

use daemon_admin::process_info::{self, Layout};
use daemon_config::Config;
use daemon_config::limits::SMALL_MEMORY_BYTES;
use daemon_config::value::format_size;
use daemon_runtime::numa::{self, Place};
use daemon_runtime::sys::{allocator, memory};
use kafka_lite::order::CollectByInsert;
use tracing::{info, warn};

use super::SHARED_ARENA_SHARDS_MAX;
use super::not_started::{NotStarted, usage};
use super::prepare::Sizes;

/// A heap's address range is this multiple of its shard's part of `memory`, for fragmentation.
const HEAP_RANGE_FACTOR: usize = 2;

/// The largest block of the heaps of a gateway.
const SMALL_BLOCK_BYTES_MAX: usize = 4096;

/// Returns the place of each shard, whose heaps are then reserved if they need them.
pub(super) fn prepare(config: &Config, sizes: &Sizes, is_memory_locked: bool) -> Vec<Place> {
    let memory_bytes = usize::try_from(sizes.memory_bytes).unwrap_or(usize::MAX);
    let shard_count = usize::from(sizes.shards);
    let mut layout = Layout {
        is_memory_locked,
        places: match config.threads_pin && shard_count > 1 {
            true => numa::place_shards(&numa::nodes(), shard_count),
            false => vec![Place::default(); shard_count],
        },
        ..Layout::default()
    };
    let nodes: BTreeSet<usize> = layout
        .places
        .iter()
        .filter_map(|one| one.node)
        .collect_by_insert();
    let is_large =
        sizes.shards > SHARED_ARENA_SHARDS_MAX && sizes.memory_bytes > SMALL_MEMORY_BYTES;
    if nodes.len() > 1 || is_large {
        match reserve_heaps(memory_bytes, shard_count) {
            Ok(()) => {
                layout.has_own_heaps = true;
                layout.unbound_reason = bind_heaps(&layout.places).err();
            }
            Err(error) => {
                let problem = format!("no address space for a heap per shard: {error}");
                warn!("{problem}; raise ulimit -v and, with memory.lock, ulimit -l");
                layout.problems.push(problem);
            }
        }
    } else if cfg!(target_env = "musl")
        && let Err(error) = reserve_small_heaps(memory_bytes, shard_count)
    {
        info!(%error, "no address space for a heap per shard; messages take more CPU time");
    }
    if let Some(reason) = &layout.unbound_reason {
        info!(
            reason,
            "the heaps of the shards are not bound to NUMA nodes"
        );
    }
    let places = layout.places.clone();
    process_info::set_layout(layout);
    places
}

/// Returns whether later allocations are locked too. If the limit leaves no space for them they are
/// not, because the first one above the limit would end the process.
pub(super) fn lock_memory(sizes: &Sizes) -> Result<bool, NotStarted> {
    let memory_bytes = usize::try_from(sizes.memory_bytes).unwrap_or(usize::MAX);
    let refused = |error: io::Error| {
        usage(format!(
            "memory.lock: failed to lock memory: {error}; raise the limit of locked memory \
             (ulimit -l, LimitMEMLOCK), and allow mlockall in a seccomp filter"
        ))
    };
    memory::lock_all_memory().map_err(refused)?;
    if memory::check_address_space(memory_bytes).is_ok() {
        return Ok(true);
    }
    memory::lock_present_memory_only().map_err(refused)?;
    warn!(
        memory = format_size(memory_bytes as u64),
        "memory.lock: the limit of locked memory is too low for `memory`, so only the program is \
         locked and its data may be swapped out; set ulimit -l or LimitMEMLOCK to unlimited"
    );
    Ok(false)
}

fn reserve_heaps(memory_bytes: usize, shard_count: usize) -> io::Result<()> {
    // They must not take the address space that the C library needs.
    memory::check_address_space(memory_bytes.saturating_mul(HEAP_RANGE_FACTOR + 1))?;
    let part_bytes = memory_bytes.div_euclid(shard_count);
    allocator::reserve_heaps(
        shard_count,
        part_bytes.saturating_mul(HEAP_RANGE_FACTOR),
        usize::MAX,
    )
}

/// musl's allocator takes a lock and checks its metadata in every call, and it rounds sizes up by
/// more than the prices of the pool allow. So the small blocks come from heaps.
fn reserve_small_heaps(memory_bytes: usize, shard_count: usize) -> io::Result<()> {
    memory::check_address_space(memory_bytes.saturating_mul(2))?;
    let part_bytes = memory_bytes.div_euclid(shard_count);
    allocator::reserve_heaps(shard_count, part_bytes, SMALL_BLOCK_BYTES_MAX)
}

/// Without this a page is on the node of the thread that first writes it, which is nearly always
/// the heap's own shard.
fn bind_heaps(places: &[Place]) -> Result<(), String> {
    if places.iter().any(|place| place.node.is_some()) && numa::has_inherited_policy() {
        return Err("the process was started with a memory policy".to_owned());
    }
    for (number, place) in places.iter().enumerate() {
        let node = place.node.filter(|_| !place.has_remote_memory);
        if let Some((range, node)) = allocator::heap_range(number).zip(node) {
            memory::prefer_node(range, node).map_err(|error| format!("mbind: {error}"))?;
        }
    }
    Ok(())
}
