//! The indexes of all active segments of a shard share one bound.
//!
//! What it is        a look at all of them whenever a quarter of the bound may have been added. If
//!                   they are too many then, all keep one entry for the same number of bytes. With
//!                   one for each 4 KiB, a day of a thousand sensors would take 115 MB.
//! What it is not    a change of the interval: what is new is indexed closely until the next look.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use super::SegmentIndex;

/// Memory of an entry in both indexes, in bytes.
const ENTRY_BYTES: u64 = 20;

/// The indexes of a shard's active segments.
#[derive(Debug)]
pub(crate) struct ActiveIndexes {
    all: Vec<Weak<RefCell<SegmentIndex>>>,
    /// Of all together, beside the first and the last of each.
    entries_max: u64,
    interval_bytes: u32,
    /// Bytes of log that were indexed since the last look.
    indexed_bytes: u64,
}

impl ActiveIndexes {
    /// None yet; their entries are to take `memory_bytes` at most.
    pub(crate) fn new(memory_bytes: u64, interval_bytes: u32) -> Self {
        Self {
            all: Vec::new(),
            entries_max: memory_bytes.div_euclid(ENTRY_BYTES).max(4),
            interval_bytes,
            indexed_bytes: 0,
        }
    }

    /// An empty index, which counts as long as it lives.
    pub(crate) fn create(&mut self, base_offset: i64) -> Rc<RefCell<SegmentIndex>> {
        if self.all.len() == self.all.capacity() {
            self.all.retain(|index| index.strong_count() > 0);
            self.all.reserve(self.all.len());
        }
        let index = Rc::new(RefCell::new(SegmentIndex::new(
            base_offset,
            self.interval_bytes,
        )));
        self.all.push(Rc::downgrade(&index));
        index
    }

    /// One of them has taken in so many bytes of log. None may be borrowed.
    pub(crate) fn note_indexed(&mut self, bytes: u32) {
        self.indexed_bytes += u64::from(bytes);
        if self.indexed_bytes >= (self.entries_max >> 2) * u64::from(self.interval_bytes) {
            self.indexed_bytes = 0;
            self.make_room();
        }
    }

    fn make_room(&self) {
        let all = || self.all.iter().filter_map(Weak::upgrade);
        let (mut entries, mut log_bytes) = (0, 0);
        for index in all() {
            let offsets = &index.borrow().offsets;
            entries += offsets.entries().len() as u64;
            log_bytes += offsets.last().map_or(0, |last| u64::from(last.position));
        }
        let kept_max = self.entries_max - (self.entries_max >> 2);
        if entries > kept_max {
            let spacing_bytes = log_bytes.div_ceil(kept_max).next_power_of_two();
            for index in all() {
                index.borrow_mut().space_out(spacing_bytes);
            }
        }
    }
}
