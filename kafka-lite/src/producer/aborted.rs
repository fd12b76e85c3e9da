//! Aborted transactions, for readers: which ones concern a read, and a read without them.
//!
//! Source            KIP-98; Kafka 4.3 `UnifiedLog.collectAbortedTransactions`.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use crate::record_batch::{BatchHeader, BatchView, ControlRecord, emptied, field};

/// A transaction that was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// Who wrote it.
    pub producer_id: i64,
    /// Epoch of its batches.
    pub epoch: i16,
    /// Its first offset, or the first one within the range that was asked for.
    pub first_offset: i64,
    /// Offset of its marker.
    pub last_offset: i64,
}

impl AbortedTransaction {
    /// Returns whether the batch is part of this transaction; its marker is.
    #[must_use]
    pub fn contains(&self, header: &BatchHeader) -> bool {
        header.is_transactional() && self.covers(header.producer_id, header.base_offset)
    }

    /// Returns whether a transactional batch of `producer_id` at `offset` is part of it.
    #[must_use]
    pub fn covers(&self, producer_id: i64, offset: i64) -> bool {
        self.producer_id == producer_id && (self.first_offset..=self.last_offset).contains(&offset)
    }
}

/// Aborted transactions, sorted for lookups by batch.
#[derive(Clone, Debug, Default)]
pub struct AbortedSet(Vec<AbortedTransaction>);

impl AbortedSet {
    /// Sorts a copy of `aborted`.
    #[must_use]
    pub fn new(aborted: &[AbortedTransaction]) -> Self {
        let mut sorted = aborted.to_vec();
        sorted.sort_unstable_by_key(|one| (one.producer_id, one.last_offset));
        Self(sorted)
    }

    /// Returns the transaction that a batch is part of.
    #[must_use]
    pub fn find(&self, header: &BatchHeader) -> Option<&AbortedTransaction> {
        let key = (header.producer_id, header.base_offset);
        let index = (self.0).partition_point(|one| (one.producer_id, one.last_offset) < key);
        self.0.get(index).filter(|one| one.contains(header))
    }
}

/// Returns those of `aborted` that have a data batch in `pieces`, by first offset.
///
/// A consumer must get no others: it would wait for a marker that compaction may have removed, and
/// drop the producer's later transactions meanwhile.
#[must_use]
pub fn aborted_among(pieces: &[Bytes], aborted: &[AbortedTransaction]) -> Vec<AbortedTransaction> {
    if aborted.is_empty() {
        return Vec::new();
    }
    let (set, mut found) = (AbortedSet::new(aborted), BTreeMap::new());
    for header in batch_headers(pieces).filter(|header| !header.is_control()) {
        found.extend(set.find(&header).map(|one| (one.first_offset, *one)));
    }
    found.into_values().collect()
}

/// Replaces markers and aborted batches by batches without records, which keep their offsets.
/// Each piece holds whole batches; one that does not change is not copied.
#[must_use]
pub fn without_aborted(mut pieces: Vec<Bytes>, aborted: &[AbortedTransaction]) -> Vec<Bytes> {
    let set = AbortedSet::new(aborted);
    let is_hidden = |header: &BatchHeader| header.is_control() || set.find(header).is_some();
    for piece in &mut pieces {
        if !batch_headers(std::slice::from_ref(piece)).any(|header| is_hidden(&header)) {
            continue;
        }
        let (mut kept, mut rest) = (BytesMut::with_capacity(piece.len()), piece.as_ref());
        while let Ok(Some((batch, later))) = BatchView::split_first(rest) {
            // The reader must still find a wrong CRC: the header may be what is corrupt.
            match is_hidden(batch.header()) && batch.check_crc().is_ok() {
                true => kept.extend_from_slice(&emptied(&batch)),
                false => kept.extend_from_slice(batch.bytes()),
            }
            rest = later;
        }
        kept.extend_from_slice(rest);
        *piece = kept.freeze();
    }
    pieces
}

/// Iterates over the headers of the batches in `pieces`; a batch may span pieces.
pub fn batch_headers(pieces: &[Bytes]) -> impl Iterator<Item = BatchHeader> {
    let (mut pieces, mut position) = (pieces, 0);
    std::iter::from_fn(move || {
        while let Some((first, later)) = pieces.split_first()
            && position >= first.len()
        {
            (pieces, position) = (later, position - first.len());
        }
        let (first, later) = pieces.split_first()?;
        let start = first.get(position..)?;
        let header = if start.len() >= field::HEADER_BYTES {
            BatchHeader::decode(start)
        } else {
            let joined = start.iter().chain(later.iter().flatten());
            let joined: Vec<u8> = joined.take(field::HEADER_BYTES).copied().collect();
            BatchHeader::decode(&joined)
        };
        let header = header.ok()?;
        position += header.size_bytes;
        Some(header)
    })
}

/// Finds the outcome of transactions in the log itself, by following each one to its marker.
#[derive(Debug, Default)]
pub struct AbortSearch {
    /// Transactions whose marker has not come yet; `last_offset` is that of their latest batch.
    pending: BTreeMap<i64, AbortedTransaction>,
    found: Vec<AbortedTransaction>,
}

impl AbortSearch {
    /// Takes the next batch of the range in question.
    pub fn visit(&mut self, batch: &BatchView<'_>) {
        let header = batch.header();
        if header.is_transactional() && !header.is_control() {
            let first = AbortedTransaction {
                producer_id: header.producer_id,
                epoch: header.producer_epoch,
                first_offset: header.base_offset,
                last_offset: header.base_offset,
            };
            self.pending.entry(header.producer_id).or_insert(first);
        }
        self.visit_later(batch);
    }

    /// Takes the next batch after that range. Returns the transaction that it ends, and whether
    /// that was committed.
    pub fn visit_later(&mut self, batch: &BatchView<'_>) -> Option<(AbortedTransaction, bool)> {
        let header = Some(batch.header()).filter(|header| header.is_control())?;
        let ended = AbortedTransaction {
            last_offset: header.base_offset,
            ..self.pending.remove(&header.producer_id)?
        };
        let is_commit = ControlRecord::decode(batch.bytes()).is_some_and(|one| one.is_commit);
        self.found.extend((!is_commit).then_some(ended));
        Some((ended, is_commit))
    }

    /// Ends the search for a transaction that is known otherwise, if it is one of those pending.
    pub fn resolve(&mut self, known: &AbortedTransaction, is_aborted: bool) {
        let pending = self.pending.get(&known.producer_id);
        if pending.is_some_and(|one| known.covers(one.producer_id, one.first_offset)) {
            self.pending.remove(&known.producer_id);
            self.found.extend(is_aborted.then_some(*known));
        }
    }

    /// Iterates over the transactions whose outcome is not known yet.
    pub fn pending(&self) -> impl ExactSizeIterator<Item = &AbortedTransaction> {
        self.pending.values()
    }

    /// Returns how many transactions may be in the result.
    #[must_use]
    pub fn count(&self) -> usize {
        self.pending.len() + self.found.len()
    }

    /// Returns the aborted transactions, by first offset.
    #[must_use]
    pub fn finish(mut self) -> Vec<AbortedTransaction> {
        self.found.sort_unstable_by_key(|one| one.first_offset);
        self.found
    }
}
