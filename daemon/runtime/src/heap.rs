//! The heap of one shard: which parts of its address range are in use.
//!
//! The range is divided into slabs. A small allocation is a block in a slab of equal blocks, and a
//! large one is a run of slabs. This file computes offsets and never touches the memory;
//! [`crate::sys::allocator`] does that.
//!
//! Invariants        1. nothing here allocates after [`Heap::new`]: it runs inside the allocator.
//!                   2. a free slab that is not dirty reads as zeros and is not resident.
#![allow(
    clippy::indexing_slicing,
    reason = "every index is derived from an offset inside the range, or from a size class"
)]

use std::alloc::Layout;
use std::ops::Range;

/// Bytes of a slab: a multiple of every page size.
pub(crate) const SLAB_BYTES: usize = 1 << SLAB_SHIFT;
const SLAB_SHIFT: u32 = 16;

/// The smallest block holds two words while it is returned from another thread.
const BLOCK_BYTES_MIN: usize = 16;
const BLOCK_BYTES_MAX: usize = SLAB_BYTES >> 1;

/// Sixteen sizes up to 256 bytes, then eight for each doubling.
const CLASSES: usize = 72;

const WORD_BITS: usize = 64;
const NO_SLAB: usize = usize::MAX;

/// A new allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) offset: usize,
    pub(crate) is_zeroed: bool,
}

/// The bookkeeping of one address range.
#[derive(Debug)]
pub(crate) struct Heap {
    slab_count: usize,
    used: Bitmap,
    /// Free slabs that have been in use, and so are resident.
    dirty: Bitmap,
    dirty_count: usize,
    /// By slab number, up to the highest that was divided into blocks.
    slabs: Vec<Slab>,
    /// For each size class, the head of the list of slabs with a free block.
    partial: [usize; CLASSES],
}

/// A slab that is divided into blocks.
#[derive(Clone, Debug)]
struct Slab {
    /// A bit for each free block.
    free: [u64; WORD_BITS],
    /// A bit for each word of `free` that is not zero.
    free_words: u64,
    used_count: usize,
    previous: usize,
    next: usize,
}

#[derive(Debug)]
struct Bitmap(Vec<u64>);

/// The size of the block for a layout, which is a multiple of its alignment; `None` if no block is
/// aligned enough.
pub(crate) fn block_bytes(layout: Layout) -> Option<usize> {
    let bytes = layout.pad_to_align().size().max(1);
    let step = match bytes > BLOCK_BYTES_MAX {
        true => SLAB_BYTES,
        false => (bytes.next_power_of_two() >> 4).max(BLOCK_BYTES_MIN),
    };
    (layout.align() <= SLAB_BYTES).then(|| (bytes + step - 1) & !(step - 1))
}

fn class_of(block_bytes: usize) -> usize {
    if block_bytes <= 256 {
        return (block_bytes >> 4) - 1;
    }
    let power = lowest_bit(block_bytes.next_power_of_two() as u64);
    (power - 7) * 8 + (block_bytes >> (power - 4)) - 9
}

fn lowest_bit(word: u64) -> usize {
    word.trailing_zeros() as usize
}

impl Heap {
    /// A heap over a range of zeroed memory.
    pub(crate) fn new(bytes: usize) -> Self {
        let slab_count = bytes >> SLAB_SHIFT;
        let bitmap = || Bitmap(vec![0; slab_count.div_ceil(WORD_BITS)]);
        Self {
            slab_count,
            used: bitmap(),
            dirty: bitmap(),
            dirty_count: 0,
            slabs: Vec::with_capacity(slab_count),
            partial: [NO_SLAB; CLASSES],
        }
    }

    /// Whether [`Heap::take`] would need a free slab.
    pub(crate) fn needs_slab(&self, block_bytes: usize) -> bool {
        block_bytes > BLOCK_BYTES_MAX || self.partial[class_of(block_bytes)] == NO_SLAB
    }

    /// Free memory that is still resident.
    pub(crate) fn dirty_bytes(&self) -> usize {
        self.dirty_count << SLAB_SHIFT
    }

    /// Allocates a result of [`block_bytes`]; `None` if the range is full.
    pub(crate) fn take(&mut self, block_bytes: usize) -> Option<Block> {
        if block_bytes > BLOCK_BYTES_MAX {
            return self.take_run(block_bytes >> SLAB_SHIFT);
        }
        let class = class_of(block_bytes);
        if self.partial[class] == NO_SLAB {
            self.add_slab(block_bytes)?;
        }
        let number = self.partial[class];
        let index = self.slabs[number].take();
        if self.slabs[number].free_words == 0 {
            self.unlink(class, number);
        }
        Some(Block {
            offset: (number << SLAB_SHIFT) + index * block_bytes,
            is_zeroed: false,
        })
    }

    /// Frees what [`Heap::take`] has returned for this size.
    pub(crate) fn release(&mut self, offset: usize, block_bytes: usize) {
        let number = offset >> SLAB_SHIFT;
        if block_bytes > BLOCK_BYTES_MAX {
            return self.release_run(number..number + (block_bytes >> SLAB_SHIFT));
        }
        let class = class_of(block_bytes);
        if self.slabs[number].free_words == 0 {
            self.link(class, number);
        }
        let slab = &mut self.slabs[number];
        slab.release((offset % SLAB_BYTES).div_euclid(block_bytes));
        // The last slab of a class stays, or a single block would set one up each time.
        let is_last = slab.previous == NO_SLAB && slab.next == NO_SLAB;
        if slab.used_count == 0 && !is_last {
            self.unlink(class, number);
            self.release_run(number..number + 1);
        }
    }

    /// Calls `discard` with the dirty ranges, but for the lowest `kept_bytes`, which is used first.
    /// Returns false as soon as `discard` does: then the range has kept its content.
    pub(crate) fn purge(
        &mut self,
        kept_bytes: usize,
        mut discard: impl FnMut(Range<usize>) -> bool,
    ) -> bool {
        let (mut kept_count, mut from) = (kept_bytes >> SLAB_SHIFT, 0);
        while let Some(start) = self.dirty.find(true, from..self.slab_count) {
            let end = self.dirty.find(false, start..self.slab_count);
            from = end.unwrap_or(self.slab_count);
            let kept = kept_count.min(from - start);
            kept_count -= kept;
            let run = start + kept..from;
            if !run.is_empty() && !discard(run.start << SLAB_SHIFT..run.end << SLAB_SHIFT) {
                return false;
            }
            self.dirty_count -= self.dirty.set(run, false);
        }
        true
    }

    /// First fit, which keeps the heap at the low end of the range.
    fn take_run(&mut self, count: usize) -> Option<Block> {
        let mut start = 0;
        let run = loop {
            start = self.used.find(false, start..self.slab_count)?;
            let end = Some(start + count).filter(|end| *end <= self.slab_count)?;
            match self.used.find(true, start..end) {
                Some(obstacle) => start = obstacle,
                None => break start..end,
            }
        };
        self.used.set(run.clone(), true);
        let dirty_count = self.dirty.set(run, false);
        self.dirty_count -= dirty_count;
        Some(Block {
            offset: start << SLAB_SHIFT,
            is_zeroed: dirty_count == 0,
        })
    }

    fn release_run(&mut self, run: Range<usize>) {
        let freed_count = self.used.set(run.clone(), false);
        assert_eq!(freed_count, run.len(), "a run is freed once");
        self.dirty_count += self.dirty.set(run, true);
    }

    fn add_slab(&mut self, block_bytes: usize) -> Option<()> {
        let number = self.take_run(1)?.offset >> SLAB_SHIFT;
        let slab = Slab::new(SLAB_BYTES.div_euclid(block_bytes));
        match self.slabs.get_mut(number) {
            Some(earlier) => *earlier = slab,
            None => self.slabs.resize(number + 1, slab),
        }
        self.link(class_of(block_bytes), number);
        Some(())
    }

    fn link(&mut self, class: usize, number: usize) {
        let next = std::mem::replace(&mut self.partial[class], number);
        (self.slabs[number].previous, self.slabs[number].next) = (NO_SLAB, next);
        if let Some(following) = self.slabs.get_mut(next) {
            following.previous = number;
        }
    }

    fn unlink(&mut self, class: usize, number: usize) {
        let Slab { previous, next, .. } = self.slabs[number];
        match self.slabs.get_mut(previous) {
            Some(preceding) => preceding.next = next,
            None => self.partial[class] = next,
        }
        if let Some(following) = self.slabs.get_mut(next) {
            following.previous = previous;
        }
    }
}

impl Slab {
    fn new(block_count: usize) -> Self {
        let lowest = |count: usize| match count {
            WORD_BITS.. => u64::MAX,
            count => (1 << count) - 1,
        };
        Self {
            free: std::array::from_fn(|word| lowest(block_count.saturating_sub(word * WORD_BITS))),
            free_words: lowest(block_count.div_ceil(WORD_BITS)),
            used_count: 0,
            previous: NO_SLAB,
            next: NO_SLAB,
        }
    }

    /// The index of a block that was free. There must be one.
    fn take(&mut self) -> usize {
        let word = lowest_bit(self.free_words);
        let bit = lowest_bit(self.free[word]);
        self.free[word] &= !(1 << bit);
        if self.free[word] == 0 {
            self.free_words &= !(1 << word);
        }
        self.used_count += 1;
        word * WORD_BITS + bit
    }

    fn release(&mut self, index: usize) {
        let (word, bit) = (index.div_euclid(WORD_BITS), 1 << (index % WORD_BITS));
        assert_eq!(self.free[word] & bit, 0, "a block is freed once");
        self.free[word] |= bit;
        self.free_words |= 1 << word;
        self.used_count -= 1;
    }
}

impl Bitmap {
    /// The first position in the range that has this value.
    fn find(&self, value: bool, range: Range<usize>) -> Option<usize> {
        let mut position = range.start;
        while position < range.end {
            let word = self.0[position.div_euclid(WORD_BITS)];
            let rest = (if value { word } else { !word }) >> (position % WORD_BITS);
            if rest != 0 {
                return Some(position + lowest_bit(rest)).filter(|found| *found < range.end);
            }
            position = (position + 1).next_multiple_of(WORD_BITS);
        }
        None
    }

    /// Returns how many positions have changed.
    fn set(&mut self, range: Range<usize>, value: bool) -> usize {
        let mut changed_count = 0;
        for position in range {
            let word = &mut self.0[position.div_euclid(WORD_BITS)];
            let bit = 1_u64 << (position % WORD_BITS);
            if (*word & bit != 0) != value {
                *word ^= bit;
                changed_count += 1;
            }
        }
        changed_count
    }
}

#[cfg(test)]
mod tests {
    use std::alloc::Layout;
    use std::collections::{BTreeMap, BTreeSet};

    use super::{BLOCK_BYTES_MAX, CLASSES, Heap, SLAB_BYTES, block_bytes, class_of};

    fn block_of(size: usize, align: usize) -> Option<usize> {
        block_bytes(Layout::from_size_align(size, align).unwrap())
    }

    #[test]
    fn every_size_has_its_own_class_and_wastes_at_most_an_eighth() {
        let mut classes = BTreeMap::new();
        for size in 1..=BLOCK_BYTES_MAX {
            let bytes = block_of(size, 1).unwrap();
            assert!((size..=size + (size >> 3).max(15)).contains(&bytes));
            assert_eq!(*classes.entry(class_of(bytes)).or_insert(bytes), bytes);
        }
        assert!(classes.into_keys().eq(0..CLASSES));
        assert_eq!(block_of(1, 2 * SLAB_BYTES), None);
    }

    #[test]
    fn blocks_are_aligned_never_overlap_and_are_zeroed_when_they_say_so() {
        const HEAP_BYTES: usize = 200 * SLAB_BYTES;
        let mut state = 1_u64;
        let mut random = |bound: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            usize::try_from(state >> 33).unwrap() % bound
        };
        let slabs_of = |start: usize, end: usize| start >> 16..end.div_ceil(SLAB_BYTES);
        let (mut heap, mut live) = (Heap::new(HEAP_BYTES), BTreeMap::<usize, usize>::new());
        let (mut written, mut full_count, mut zeroed_count) = (BTreeSet::new(), 0, 0);
        for step in 0..40_000_usize {
            let is_growing = step & 8192 == 0;
            if random(10) < if is_growing { 1 } else { 7 } {
                let found = live.range(random(HEAP_BYTES)..).chain(&live).next();
                if let Some((&offset, &bytes)) = found {
                    live.remove(&offset);
                    heap.release(offset, bytes);
                }
                continue;
            }
            if random(200) == 0 {
                let kept_bytes = random(4) * SLAB_BYTES;
                heap.purge(kept_bytes, |range| {
                    let below = live.range(..range.end).next_back();
                    assert!(below.is_none_or(|(offset, bytes)| offset + bytes <= range.start));
                    written.retain(|slab| !slabs_of(range.start, range.end).contains(slab));
                    true
                });
                assert!(heap.dirty_bytes() <= kept_bytes);
            }
            let (size_max, align) = (2 << random(18), 1 << random(8));
            let bytes = block_of(1 + random(size_max), align).unwrap();
            let Some(block) = heap.take(bytes) else {
                full_count += 1;
                continue;
            };
            let (start, end) = (block.offset, block.offset + bytes);
            assert!(start % align == 0 && end <= HEAP_BYTES);
            let below = live.range(..end).next_back();
            assert!(below.is_none_or(|(offset, bytes)| offset + bytes <= start));
            live.insert(start, bytes);
            zeroed_count += usize::from(block.is_zeroed);
            for slab in slabs_of(start, end) {
                assert!(written.insert(slab) || !block.is_zeroed);
            }
        }
        assert!(full_count > 0 && zeroed_count > 0);
        for (offset, bytes) in live {
            heap.release(offset, bytes);
        }
        let free_slabs = std::iter::from_fn(|| heap.take(SLAB_BYTES)).count();
        assert!(free_slabs >= 200 - CLASSES);
    }

    #[test]
    fn a_slab_holds_all_its_blocks_and_a_failed_discard_leaves_it_dirty() {
        let mut heap = Heap::new(2 * SLAB_BYTES);
        let blocks: Vec<_> = std::iter::from_fn(|| heap.take(16)).collect();
        assert_eq!(blocks.len() * 16, 2 * SLAB_BYTES);
        for block in blocks {
            heap.release(block.offset, 16);
        }
        assert!(!heap.purge(0, |_| false));
        assert!(!heap.take(SLAB_BYTES).unwrap().is_zeroed);
    }
}
