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
use kafka_lite::record_batch::{
    BuildError, Compression, DecompressError, DecompressLimits, compress, decompress,
};

use crate::limits::{MIRROR_CACHE_BYTES, MIRROR_CACHE_PLAIN_BYTES_MAX, MIRROR_CACHE_SPARE_RESULTS};
use crate::pass::Pass;
use crate::processor::Processor;

/// Topic id and partition.
pub type PartitionKey = (Uuid, i32);

/// Identifies the transforms that records have passed before this one; `None` for stored records.
pub type Upstream = Option<u64>;

/// The result of one pass: batches with the offsets of their inputs.
#[derive(Clone, Debug)]
pub struct Transformed {
    range: Range<i64>,
    /// The size of the batches.
    batch_bytes: usize,
    /// The batches, compressed as a whole if they are smaller than `batch_bytes`.
    stored: Bytes,
}

impl Transformed {
    /// The outputs of a pass.
    ///
    /// # Errors
    /// [`BuildError`], which the limits on outputs rule out.
    pub fn new(pass: &Pass) -> Result<Self, BuildError> {
        let batches = pass.rewrite(None)?.concat();
        Ok(Self {
            range: pass.range(),
            batch_bytes: batches.len(),
            stored: batches.into(),
        })
    }

    /// The offset after its inputs.
    #[must_use]
    pub const fn end_offset(&self) -> i64 {
        self.range.end
    }

    /// The size of [`Transformed::batches`].
    #[must_use]
    pub const fn batch_bytes(&self) -> usize {
        self.batch_bytes
    }

    fn is_compressed(&self) -> bool {
        self.stored.len() < self.batch_bytes
    }

    /// Compresses the large result of a backlog, so that the cache holds whole mirror batches.
    #[must_use]
    pub fn compress(mut self) -> Self {
        let mut compressed = Vec::new();
        if self.batch_bytes > MIRROR_CACHE_PLAIN_BYTES_MAX
            && !self.is_compressed()
            && compress(Compression::Zstd, &self.stored, &mut compressed).is_ok()
            && compressed.len() < self.batch_bytes
        {
            self.stored = compressed.into_boxed_slice().into();
        }
        self
    }

    /// The uncompressed batches.
    ///
    /// # Errors
    /// The decompressor has failed.
    pub fn batches(self) -> Result<Bytes, DecompressError> {
        if !self.is_compressed() {
            return Ok(self.stored);
        }
        let mut batches = Vec::with_capacity(self.batch_bytes);
        let limits = DecompressLimits::default();
        decompress(Compression::Zstd, &self.stored, &limits, &mut batches)?;
        Ok(batches.into())
    }
}

#[derive(Debug)]
struct Piece {
    upstream: Upstream,
    result: Transformed,
    /// Rises with each piece.
    number: u64,
}

impl Piece {
    fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.result.stored.len()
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
    /// The result that contains `offset`. It may begin below it.
    #[must_use]
    pub fn get(&self, key: PartitionKey, upstream: Upstream, offset: i64) -> Option<Transformed> {
        let mut pieces = self.partitions.get(&key)?.pieces.iter();
        let piece = pieces
            .find(|piece| piece.upstream == upstream && piece.result.range.contains(&offset))?;
        Some(piece.result.clone())
    }

    /// Whether a few more results like a partition's last one would evict others.
    #[must_use]
    pub fn is_nearly_full(&self, key: PartitionKey) -> bool {
        let partition = self.partitions.get(&key);
        let last = partition.and_then(|partition| partition.pieces.back());
        let spare_bytes = MIRROR_CACHE_SPARE_RESULTS * last.map_or(0, Piece::size_bytes);
        self.size_bytes + spare_bytes > MIRROR_CACHE_BYTES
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

    /// Keeps the result of a pass.
    pub fn insert(
        &mut self,
        key: PartitionKey,
        upstream: Upstream,
        result: Transformed,
        generation: u64,
    ) {
        let start = result.range.start;
        let last = self.partitions.get(&key).and_then(|one| one.pieces.back());
        if last.is_some_and(|last| (last.upstream, last.result.end_offset()) != (upstream, start)) {
            self.release(key, i64::MAX);
        }
        self.last_number += 1;
        let piece = Piece {
            upstream,
            result,
            number: self.last_number,
        };
        while self.size_bytes + piece.size_bytes() > MIRROR_CACHE_BYTES && self.evict_oldest() {}
        self.size_bytes += piece.size_bytes();
        let partition = self.partitions.entry(key).or_default();
        partition.seen = (generation, piece.result.end_offset());
        partition.pieces.push_back(piece);
    }

    /// Frees what lies below an offset: the remote cluster has acknowledged it.
    pub fn release(&mut self, key: PartitionKey, offset: i64) {
        let Some(partition) = self.partitions.get_mut(&key) else {
            return;
        };
        while let Some(piece) = partition.pieces.front()
            && piece.result.end_offset() <= offset
        {
            self.size_bytes -= piece.size_bytes();
            partition.pieces.pop_front();
        }
    }

    fn evict_oldest(&mut self) -> bool {
        let firsts = self.partitions.iter().filter_map(|(key, partition)| {
            let first = partition.pieces.front()?;
            Some((first.number, *key, first.result.end_offset()))
        });
        let oldest = firsts.min();
        if let Some((_, key, end_offset)) = oldest {
            self.release(key, end_offset);
        }
        oldest.is_some()
    }
}
