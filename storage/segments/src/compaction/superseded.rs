//! The offsets whose key has a later record, in a fixed amount of memory.
//!
//! They take one bit each, so a round can keep them while it fills its key map several times.

use std::collections::BTreeMap;

/// Words of one block, which covers 1,024 offsets.
const BLOCK_WORDS: usize = 16;

/// Memory of a block, with its place in the tree.
const BLOCK_BYTES: usize = size_of::<[u64; BLOCK_WORDS]>() + 32;

/// A set of offsets that stops growing at its limit.
#[derive(Debug)]
pub(crate) struct Superseded {
    blocks: BTreeMap<i64, Box<[u64; BLOCK_WORDS]>>,
    blocks_max: usize,
    has_overflowed: bool,
}

impl Superseded {
    /// An empty set that may grow to about `memory_bytes`.
    pub(crate) fn new(memory_bytes: usize) -> Self {
        Self {
            blocks: BTreeMap::new(),
            blocks_max: memory_bytes.div_euclid(BLOCK_BYTES),
            has_overflowed: false,
        }
    }

    /// Adds an offset, if there is memory for it.
    pub(crate) fn insert(&mut self, offset: i64) {
        let (number, word, bit) = position_of(offset);
        if self.blocks.len() >= self.blocks_max && !self.blocks.contains_key(&number) {
            self.has_overflowed = true;
        } else if let Some(word) = self.blocks.entry(number).or_default().get_mut(word) {
            *word |= bit;
        }
    }

    pub(crate) fn contains(&self, offset: i64) -> bool {
        let (number, word, bit) = position_of(offset);
        let word = self.blocks.get(&number).and_then(|block| block.get(word));
        word.is_some_and(|word| word & bit != 0)
    }

    /// Whether it lacks an offset that was inserted.
    pub(crate) fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }
}

/// The number of an offset's block, its word in that block, and the mask of its bit.
fn position_of(offset: i64) -> (i64, usize, u64) {
    let word = usize::try_from((offset >> 6) & 15).unwrap_or(0);
    (offset >> 10, word, 1 << (offset & 63))
}

#[cfg(test)]
mod tests {
    use super::{BLOCK_BYTES, Superseded};

    #[test]
    fn it_has_exactly_the_inserted_offsets_until_its_memory_is_used() {
        let mut set = Superseded::new(3 * BLOCK_BYTES);
        let inserted = [0, 63, 64, 1023, 1024, 5000, 1];
        for offset in inserted {
            set.insert(offset);
        }
        assert!(!set.has_overflowed());
        set.insert(3000);
        assert!(set.has_overflowed());
        for offset in 0..6000 {
            assert_eq!(set.contains(offset), inserted.contains(&offset), "{offset}");
        }
    }
}
