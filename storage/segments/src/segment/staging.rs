//! Aligned buffers that appended batches are copied into, a bounded number per shard.
//!
//! What it is        the bound on all segment writes in flight: count × size. The memory itself is
//!                   shared with reads, whose buffers may be half as large again.
//! Invariants        at most `count` buffers are lent; who finds none waits in order.

use crate::aligned_buffer::AlignedBuffer;
use crate::buffer_pool;
use crate::disk::Disk;
use crate::permits::{Permit, Permits};
use crate::transfer_buffers::{self, TransferBuffers};

/// The right to so many buffers; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct StagingPool {
    permits: Permits,
    buffer_bytes: usize,
}

impl StagingPool {
    pub(crate) fn new(buffer_bytes: usize, count: usize) -> Self {
        Self {
            permits: Permits::new(count.max(1)),
            buffer_bytes,
        }
    }

    /// Bytes that fit each buffer; some have more room.
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    /// Waits for an empty buffer. The permit goes back after the buffer.
    pub(crate) async fn take<D: Disk>(&self, disk: &D) -> (AlignedBuffer, Permit) {
        let permit = self.permits.acquire().await;
        (transfer_buffers::take(disk, self.buffer_bytes), permit)
    }

    /// Brings a buffer back; a buffer that is lost instead (cancelled write) only costs a new
    /// allocation.
    pub(crate) fn give_back(&self, buffer: AlignedBuffer, permit: Permit) {
        buffer_pool::keep::<TransferBuffers>(buffer);
        drop(permit);
    }
}
