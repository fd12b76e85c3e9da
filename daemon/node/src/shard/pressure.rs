//! What a shard does when the process comes near its memory limit.
//!
//! What it is        a look at the resident memory while there is much to do. Budgets count what is
//!                   asked of the allocator, some of them by estimate, and not the holes in its
//!                   heap: all of them full at once are more than the limit. So near the limit
//!                   fewer requests and answers are let in, and what is free goes back.
//! What it is not    a refusal: clients wait longer, and their fetches get less.
//! Source            docs/internals/decisions/memory-pressure.md.

use std::cell::Cell;
use std::time::Duration;

use daemon_config::pool::{Kind, prices};
use daemon_node_base::limits::{
    CACHED_BLOCKS_BYTES_MAX, CACHED_BLOCKS_PERCENT, CRITICAL_PERCENT, IDLE_SWEEP_INTERVAL,
    PRESSURE_LOOK_INTERVAL, PRESSURE_PERCENT, PRESSURE_RELIEF_INTERVAL,
    PRESSURE_WITH_SOCKETS_PERCENT,
};
use daemon_runtime::frame_pool::free_kept_frames;
use daemon_runtime::sys::cached_system::review_cached_blocks;
use daemon_runtime::sys::memory::{self, ResidentMemory};
use storage_segments::disk::Clock;

use super::Shard;

/// The looks of one shard.
#[derive(Debug, Default)]
pub(super) struct Pressure {
    resident: ResidentMemory,
    next_look: Cell<Duration>,
    next_relief: Cell<Duration>,
    /// The resident memory after the last relief.
    relieved_bytes: Cell<u64>,
}

impl Shard {
    /// Looks at the memory of the process if this shard has much under way, or memory is tight;
    /// called for each request.
    pub fn watch_memory(&self) {
        let may_matter = self.budgets.is_tight() || self.budgets.is_busy();
        if may_matter && self.clock.now() >= self.pressure.next_look.get() {
            self.look_at_memory();
        }
    }

    /// Tightens or loosens the budgets by what the process holds now.
    pub fn look_at_memory(&self) {
        let (pressure, now) = (&self.pressure, self.clock.now());
        pressure.next_look.set(now + PRESSURE_LOOK_INTERVAL);
        let share = |percent: u64| self.process.memory_bytes.div_euclid(100) * percent;
        let socket_bytes = self.socket_bytes();
        let beside_sockets = |percent| share(percent).saturating_sub(socket_bytes);
        let mark_bytes = share(PRESSURE_PERCENT).min(beside_sockets(PRESSURE_WITH_SOCKETS_PERCENT));
        let children_bytes = daemon_runtime::sandbox::resident_bytes();
        let mark_bytes = mark_bytes.saturating_sub(children_bytes);
        let resident_bytes = pressure.resident.bytes();
        let is_near = resident_bytes > Some(mark_bytes);
        self.budgets.set_tight(is_near, self.shard_count());
        storage_segments::transfer_buffers::set_memory_tight(is_near);
        let critical_bytes = beside_sockets(CRITICAL_PERCENT).saturating_sub(children_bytes);
        self.set_critical(is_near && pressure.resident.anonymous_bytes() > Some(critical_bytes));
        let cached_bytes = match is_near {
            true => 0,
            false => share(CACHED_BLOCKS_PERCENT).div_euclid(self.shard_count().into()),
        };
        let cached_bytes = usize::try_from(cached_bytes.min(CACHED_BLOCKS_BYTES_MAX));
        review_cached_blocks(now, cached_bytes.unwrap_or_default());
        let has_grown = resident_bytes > Some(pressure.relieved_bytes.get() + share(1));
        let due = match self.budgets.is_busy() || has_grown {
            true => pressure.next_relief.get(),
            false => pressure.next_relief.get() + IDLE_SWEEP_INTERVAL,
        };
        if is_near && now >= due {
            self.give_back_memory();
            let left_bytes = pressure.resident.bytes().unwrap_or(0);
            pressure.relieved_bytes.set(left_bytes);
            // A twentieth of the time at most, however large the heap is.
            let pause = self.clock.now().saturating_sub(now) * 20;
            pressure
                .next_relief
                .set(now + pause.max(PRESSURE_RELIEF_INTERVAL));
        }
    }

    /// On a full site, even tight budgets and the append buffers exceed what is left.
    fn set_critical(&self, is_critical: bool) {
        self.budgets.set_critical(is_critical);
        if let Some(state) = self.state.get()
            && let Some(engine) = state.opened_engine()
        {
            engine.set_memory_critical(is_critical);
        }
    }

    /// What the kernel charges to the service beside its resident memory, and what the stalled
    /// subscribers of this shard take. The other shards count as having as many unread bytes.
    fn socket_bytes(&self) -> u64 {
        self.process.client_count() * prices::SOCKET_BYTES
            + self.budgets.unread_bytes.get() * u64::from(self.shard_count())
            + self.table_bytes(Kind::Unsent)
    }

    fn give_back_memory(&self) {
        for partition in self.state().partitions().all() {
            partition.shrink_queues();
        }
        free_kept_frames();
        storage_segments::transfer_buffers::free_kept_buffers();
        memory::give_back_freed_memory();
    }
}
