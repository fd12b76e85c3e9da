//! What a transform has made of the records that a mirror is forwarding.
//!
//! A mirror reads some offsets several times: what did not fit a batch, a batch that it must build
//! again, and once for each lane of a partition. A module with state, such as a deadband filter,
//! would answer differently the second time, so the mirror is given the first result again.
//!
//! Invariants        1. the batches of a partition are contiguous. 2. an instance never sees an
//!                   offset of a partition twice, or below one that it has seen. 3. a result is
//!                   returned only for the earlier members of the chain that it was made with.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::BuildError;

use crate::limits::MIRROR_CACHE_BYTES;
use crate::pass::Pass;
use crate::processor::Processor;

/// Topic id and partition.
pub type PartitionKey = (Uuid, i32);

/// Identifies the transforms that records have passed before this one; `None` for stored records.
pub type Upstream = Option<u64>;

/// The result of one pass.
#[derive(Debug)]
struct Piece {
    upstream: Upstream,
    range: Range<i64>,
    /// Uncompressed batches with the offsets of their inputs.
    batches: Bytes,
    /// Rises with each piece.
    number: u64,
}

impl Piece {
    fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.batches.len()
    }
}

#[derive(Debug, Default)]
struct Partition {
    pieces: VecDeque<Piece>,
    /// A generation of the processor, and the offset below which its instance has seen records.
    seen: (u64, i64),
}

/// The cache of one transform on one shard.
#[derive(Debug, Default)]
pub struct MirrorCache {
    partitions: BTreeMap<PartitionKey, Partition>,
    size_bytes: usize,
    last_number: u64,
}

impl MirrorCache {
    /// The batches that contain `offset`, and the offset after them. They may begin below it.
    #[must_use]
    pub fn get(&self, key: PartitionKey, upstream: Upstream, offset: i64) -> Option<(Bytes, i64)> {
        let mut pieces = self.partitions.get(&key)?.pieces.iter();
        let piece =
            pieces.find(|piece| piece.upstream == upstream && piece.range.contains(&offset))?;
        Some((piece.batches.clone(), piece.range.end))
    }

    /// Prepares a pass from `offset`. Resets the processor if its instance has been there. A
    /// caller that does not [`MirrorCache::insert`] the result must reset it too.
    pub fn begin(&self, key: PartitionKey, offset: i64, processor: &mut Processor) {
        let partition = self.partitions.get(&key);
        let (generation, seen_offset) = partition.map_or((0, 0), |partition| partition.seen);
        if generation == processor.generation() && offset < seen_offset {
            processor.reset();
        }
    }

    /// Keeps the result of a pass, and returns it as [`MirrorCache::get`] does.
    ///
    /// # Errors
    /// [`BuildError`], which the limits on outputs rule out.
    pub fn insert(
        &mut self,
        key: PartitionKey,
        upstream: Upstream,
        pass: &Pass,
        generation: u64,
    ) -> Result<(Bytes, i64), BuildError> {
        let (range, batches) = (pass.range(), Bytes::from(pass.rewrite(None)?.concat()));
        let result = (batches.clone(), range.end);
        let last = self.partitions.get(&key).and_then(|one| one.pieces.back());
        if last.is_some_and(|last| (last.upstream, last.range.end) != (upstream, range.start)) {
            self.release(key, i64::MAX);
        }
        self.last_number += 1;
        let piece = Piece {
            upstream,
            range,
            batches,
            number: self.last_number,
        };
        while self.size_bytes + piece.size_bytes() > MIRROR_CACHE_BYTES && self.evict_oldest() {}
        self.size_bytes += piece.size_bytes();
        let partition = self.partitions.entry(key).or_default();
        partition.seen = (generation, piece.range.end);
        partition.pieces.push_back(piece);
        Ok(result)
    }

    /// Frees what lies below an offset: the remote cluster has acknowledged it.
    pub fn release(&mut self, key: PartitionKey, offset: i64) {
        let Some(partition) = self.partitions.get_mut(&key) else {
            return;
        };
        while let Some(piece) = partition.pieces.front()
            && piece.range.end <= offset
        {
            self.size_bytes -= piece.size_bytes();
            partition.pieces.pop_front();
        }
    }

    fn evict_oldest(&mut self) -> bool {
        let firsts = self.partitions.iter().filter_map(|(key, partition)| {
            let first = partition.pieces.front()?;
            Some((first.number, *key, first.range.end))
        });
        let oldest = firsts.min();
        if let Some((_, key, end_offset)) = oldest {
            self.release(key, end_offset);
        }
        oldest.is_some()
    }
}
