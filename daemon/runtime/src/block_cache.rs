//! Large blocks that a shard has freed, and that its next allocations take again.
//!
//! The C library returns a large block to the kernel at once. The next one then costs a page fault
//! for each page, which is half of the CPU time of a large message. This file only keeps the
//! addresses; [`crate::sys::allocator`] touches the memory.
//!
//! Invariants:
//! 1. Nothing here allocates: it runs inside the allocator.
//! 2. Each block leaves exactly once, through [`BlockCache::take`] or a `free` function.
//! 3. The blocks never exceed the limit, which is 0 until the first review.

use std::alloc::Layout;
use std::time::Duration;

use crate::limits::{CACHED_BLOCK_BYTES_MIN, CACHED_BLOCK_INTERVAL, CACHED_BLOCKS_MAX};

/// An allocation of the C library that nothing uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreeBlock {
    pub(crate) memory: *mut u8,
    pub(crate) layout: Layout,
}

/// The blocks of one thread.
#[derive(Debug)]
pub(crate) struct BlockCache {
    /// Each block has a number, which rises with the time of its arrival.
    slots: [Option<(u64, FreeBlock)>; CACHED_BLOCKS_MAX],
    next_number: u64,
    bytes: usize,
    bytes_max: usize,
    /// The blocks with lower numbers are freed at `expires_at`.
    expiring_below: u64,
    expires_at: Duration,
}

/// Whether such blocks are cached at all. The C library cannot resize one with a larger alignment.
#[inline]
pub(crate) const fn is_cacheable(layout: Layout) -> bool {
    layout.size() >= CACHED_BLOCK_BYTES_MIN && layout.align() <= align_of::<u64>()
}

impl BlockCache {
    pub(crate) const fn new() -> Self {
        Self {
            slots: [None; CACHED_BLOCKS_MAX],
            next_number: 0,
            bytes: 0,
            bytes_max: 0,
            expiring_below: 0,
            expires_at: Duration::ZERO,
        }
    }

    /// Whether a block of this layout would be kept.
    pub(crate) const fn accepts(&self, layout: Layout) -> bool {
        is_cacheable(layout) && layout.size() <= self.bytes_max >> 1
    }

    /// The block with this alignment whose size is nearest, if it differs by at most a quarter.
    pub(crate) fn take(&mut self, layout: Layout) -> Option<FreeBlock> {
        let rank = |slot: &Option<(u64, FreeBlock)>| {
            let (number, block) = (*slot)?;
            let difference = block.layout.size().abs_diff(layout.size());
            let fits = block.layout.align() == layout.align() && difference <= layout.size() >> 2;
            // Of equal blocks the newest is taken, so that the surplus ones expire.
            fits.then_some((difference, u64::MAX - number))
        };
        let fitting = self.slots.iter_mut().filter(|slot| rank(slot).is_some());
        let (_, block) = fitting.min_by_key(|slot| rank(slot))?.take()?;
        self.bytes -= block.layout.size();
        Some(block)
    }

    /// Keeps a block in the place of the oldest ones, or frees it if it is not accepted.
    pub(crate) fn keep(&mut self, block: FreeBlock, mut free: impl FnMut(FreeBlock)) {
        if !self.accepts(block.layout) {
            return free(block);
        }
        let bytes = block.layout.size();
        while (self.bytes + bytes > self.bytes_max || self.slots.iter().all(Option::is_some))
            && let Some(oldest) = self.take_oldest(u64::MAX)
        {
            free(oldest);
        }
        let Some(slot) = self.slots.iter_mut().find(|slot| slot.is_none()) else {
            return free(block);
        };
        *slot = Some((self.next_number, block));
        self.next_number += 1;
        self.bytes += bytes;
    }

    /// Sets the limit. Frees what exceeds it, and what was unused for a whole interval.
    pub(crate) fn review(
        &mut self,
        now: Duration,
        bytes_max: usize,
        mut free: impl FnMut(FreeBlock),
    ) {
        self.bytes_max = bytes_max;
        while self.bytes > bytes_max
            && let Some(oldest) = self.take_oldest(u64::MAX)
        {
            free(oldest);
        }
        if now >= self.expires_at {
            while let Some(expired) = self.take_oldest(self.expiring_below) {
                free(expired);
            }
            self.expiring_below = self.next_number;
            self.expires_at = now + CACHED_BLOCK_INTERVAL;
        }
    }

    fn take_oldest(&mut self, number_end: u64) -> Option<FreeBlock> {
        let slots = self.slots.iter_mut();
        let older = slots.filter(|slot| slot.is_some_and(|(number, _)| number < number_end));
        let oldest = older.min_by_key(|slot| slot.map(|(number, _)| number))?;
        let (_, block) = oldest.take()?;
        self.bytes -= block.layout.size();
        Some(block)
    }
}

#[cfg(test)]
mod tests {
    use std::alloc::Layout;
    use std::collections::BTreeMap;
    use std::ptr;
    use std::time::Duration;

    use super::{BlockCache, FreeBlock};
    use crate::limits::{CACHED_BLOCK_INTERVAL, CACHED_BLOCKS_MAX};

    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, 1).unwrap()
    }

    fn block(address: usize, bytes: usize) -> FreeBlock {
        FreeBlock {
            memory: ptr::without_provenance_mut(address),
            layout: layout(bytes),
        }
    }

    fn cache_of(blocks: &[FreeBlock]) -> BlockCache {
        let mut cache = BlockCache::new();
        cache.review(Duration::ZERO, 4_000_000, |_| panic!("it is empty"));
        for block in blocks {
            cache.keep(*block, |_| panic!("they fit"));
        }
        cache
    }

    #[test]
    fn only_a_block_of_a_similar_size_and_the_same_alignment_is_taken() {
        let blocks = [block(1, 400_000), block(2, 510_000), block(3, 20_000)];
        let mut cache = cache_of(&blocks);
        let aligned = Layout::from_size_align(510_000, 8).unwrap();
        assert_eq!(cache.take(aligned), None);
        assert_eq!(cache.take(layout(100_000)), None);
        assert_eq!(cache.take(layout(500_000)), Some(blocks[1]));
        assert_eq!(cache.take(layout(500_000)), Some(blocks[0]));
        assert_eq!(cache.take(layout(500_000)), None);
    }

    #[test]
    fn an_unused_block_expires_and_a_used_one_stays() {
        let (unused, used) = (block(1, 500_000), block(2, 500_000));
        let (mut cache, mut freed) = (cache_of(&[unused, used]), Vec::new());
        for round in 1..5 {
            let now = CACHED_BLOCK_INTERVAL * round;
            cache.review(now, 4_000_000, |block| freed.push(block));
            assert_eq!(cache.take(used.layout), Some(used));
            cache.keep(used, |block| freed.push(block));
        }
        assert_eq!(freed, [unused]);
    }

    #[test]
    fn every_block_leaves_once_and_the_limit_always_holds() {
        let mut state = 1_u64;
        let mut random = |bound: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            usize::try_from(state >> 33).unwrap() % bound
        };
        let (mut cache, mut held) = (BlockCache::new(), BTreeMap::new());
        let (mut now, mut bytes_max, mut taken_count) = (Duration::ZERO, 0, 0);
        for address in 1..2000 {
            let (bytes, mut left) = (1 + random(2000) * (1 + random(400)), Vec::new());
            match random(20) {
                0 => {
                    now += Duration::from_millis(random(500) as u64);
                    bytes_max = random(5) * 5_000_000;
                    cache.review(now, bytes_max, |block| left.push(block));
                }
                1..6 => {
                    left.extend(cache.take(layout(bytes)));
                    taken_count += left.len();
                }
                _ => {
                    held.insert(address, bytes);
                    cache.keep(block(address, bytes), |block| left.push(block));
                }
            }
            for block in left {
                assert_eq!(held.remove(&block.memory.addr()), Some(block.layout.size()));
            }
            assert!(held.values().sum::<usize>() <= bytes_max && held.len() <= CACHED_BLOCKS_MAX);
        }
        assert!(taken_count > 100);
    }
}
