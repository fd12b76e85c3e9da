//! Buffers for frames that do not fit a connection's read buffer.
//!
//! What it is        storage's pool of kept buffers over plain memory, since sockets need no
//!                   alignment.
//! What it is not    a limit: memory is reserved from the requests budget before a buffer is taken.

use std::cell::RefCell;
use std::thread::LocalKey;

use bytes::Bytes;
use storage_segments::buffer_pool;
use storage_segments::buffer_pool::{BufferPool, PoolKind};

use crate::limits::FRAME_POOL_BYTES_MAX;

/// Steps of the sizes of buffers above a MiB, in bytes.
const STEP_BYTES: usize = 512 * 1024;

/// Buffers of frames.
#[derive(Debug)]
struct Frames;

thread_local! {
    static POOL: RefCell<BufferPool<Frames>> = RefCell::default();
}

impl PoolKind for Frames {
    type Memory = Vec<u8>;
    const KEPT_BYTES_MIN: usize = 64 * 1024;
    const KEPT_BYTES_MAX: usize = FRAME_POOL_BYTES_MAX;

    fn pool() -> &'static LocalKey<RefCell<BufferPool<Self>>> {
        &POOL
    }

    /// Few sizes, so that they fit the next frame.
    fn fresh_bytes(capacity_bytes: usize) -> usize {
        capacity_bytes
            .next_power_of_two()
            .min(capacity_bytes.next_multiple_of(STEP_BYTES))
    }

    fn largest_bytes(capacity_bytes: usize) -> usize {
        Self::fresh_bytes(capacity_bytes)
    }
}

/// Bytes of the buffer that [`take`] gives for a frame.
pub fn buffer_bytes(frame_bytes: usize) -> usize {
    match frame_bytes < Frames::KEPT_BYTES_MIN {
        true => frame_bytes,
        false => Frames::fresh_bytes(frame_bytes),
    }
}

/// An empty buffer with at least this capacity.
pub fn take(capacity: usize) -> Vec<u8> {
    buffer_pool::take::<Frames>(capacity)
}

/// Makes a shared frame of a filled buffer.
pub fn freeze(buffer: Vec<u8>) -> Bytes {
    buffer_pool::freeze::<Frames>(buffer)
}

/// Has this thread keep at most so many bytes of frame buffers.
pub fn limit_kept_frames(bytes: usize) {
    buffer_pool::limit_kept::<Frames>(bytes);
}

/// Frees the frame buffers that this thread keeps; whether there were any.
pub fn free_kept_frames() -> bool {
    buffer_pool::free_kept::<Frames>()
}

#[cfg(test)]
mod tests {
    use super::{FRAME_POOL_BYTES_MAX, POOL, free_kept_frames, freeze, take};

    fn kept_bytes() -> usize {
        POOL.with_borrow(|pool| pool.kept_bytes())
    }

    #[test]
    fn a_frame_of_another_numa_node_is_not_kept() {
        let kept_on = |node| {
            let frame = freeze(take(1 << 20));
            let drop_there = move || {
                storage_segments::buffer_pool::set_numa_node(node);
                drop(frame);
                kept_bytes()
            };
            std::thread::spawn(drop_there).join().unwrap()
        };
        assert_eq!([0, 1].map(kept_on), [1 << 20, 0]);
    }

    #[test]
    fn a_dropped_frame_is_used_again_and_the_pool_is_bounded() {
        free_kept_frames();
        let mut buffer = take(1_000_000);
        assert_eq!(buffer.capacity(), 1 << 20);
        buffer.extend_from_slice(b"frame");
        let address = buffer.as_ptr();
        let frame = freeze(buffer);
        let part = frame.slice(1..3);
        drop(frame);
        assert_eq!(kept_bytes(), 0);
        drop(part);
        assert_eq!(kept_bytes(), 1 << 20);
        let again = take(900_000);
        assert_eq!(again.as_ptr(), address);
        assert!(again.is_empty());
        let frames: Vec<_> = (0..20).map(|_| freeze(take(1 << 20))).collect();
        drop(frames);
        assert_eq!(kept_bytes(), FRAME_POOL_BYTES_MAX);
    }
}
