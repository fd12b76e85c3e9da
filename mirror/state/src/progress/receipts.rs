//! Where the centre has stored a lane's records, and which of them it has lost since.
//!
//! Layout            kind 13 of `docs/formats/mirror-state.md`.
//! Invariants        1. target offsets rise from receipt to receipt, and source offsets never fall.
//!                   2. the lost ranges are sorted, apart and not empty, as are the skipped ones.
//!                   3. a skipped offset was acknowledged. If the centre loses it, it stays lost
//!                      until a replay includes it.

use std::cmp::Ordering;
use std::ops::Range;

use kafka_lite::order::StableSort;
use mirror_policy::limits::{CENTRE_LOST_RANGES_MAX, RECEIPTS_MAX, SKIPPED_RANGES_MAX};
use serde::{Deserialize, Serialize};

use super::{Destination, ProgressError, Reader, Target, VERSION, Writer};
use crate::origin::stable_hash;

/// While the target has the lane's record at `target_offset`, it has lost none below `end_offset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Exclusive end of the source offsets.
    pub end_offset: i64,
    /// Offset at the target.
    pub target_offset: i64,
    /// The cursor was set back to `end_offset`: later records may also precede `target_offset`.
    pub is_rewound: bool,
    /// No record of the lane was acknowledged at the target offset: another writer's may be there.
    pub is_inferred: bool,
}

impl Receipt {
    /// A receipt with these two offsets and nothing else.
    pub fn new(end_offset: i64, target_offset: i64) -> Self {
        Self {
            end_offset,
            target_offset,
            ..Self::default()
        }
    }
}

/// Records that were older than the centre's retention when they arrived there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overdue {
    /// Their offsets at the gateway.
    pub source_offsets: Range<i64>,
    /// They count as lost once the target's log starts after this offset.
    pub target_offset: i64,
}

/// The receipts of one lane: dense for recent records, sparse for old ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipts {
    /// Leader epoch of the source partition under which this was written.
    pub leader_epoch: i32,
    /// [`Target::fingerprint`] of the partition that the receipts are of.
    pub target: u64,
    /// The centre is not expected to have source offsets below this.
    pub first_offset: i64,
    /// An acknowledged offset in the progress is a further receipt only if it is above this.
    pub covered_offset: i64,
    /// The receipts, oldest first.
    pub list: Vec<Receipt>,
    /// Source offsets that the centre has lost, and that are neither replayed nor in the loss list.
    pub lost: Vec<Range<i64>>,
    /// Source offsets that the latest replay does not send again.
    pub skipped: Vec<Range<i64>>,
    /// Records that the centre may delete at any moment. Few lanes have any, so they are boxed.
    pub overdue: Option<Box<Overdue>>,
    /// The destinations that the lane has left, oldest first.
    pub earlier: Vec<Destination>,
}

impl Target {
    /// A hash that identifies this partition.
    pub fn fingerprint(&self) -> u64 {
        let mut out = Writer(Vec::new());
        out.text(&self.cluster_id);
        out.text(&self.topic);
        out.number(&self.topic_id.0);
        out.number(&self.partition.to_be_bytes());
        stable_hash(&out.0)
    }
}

impl Receipts {
    /// The receipt of the latest batch.
    pub fn newest(&self) -> Option<Receipt> {
        self.list.last().copied()
    }

    /// Adds the receipt of a later batch.
    pub fn add(&mut self, mut receipt: Receipt) {
        if let Some(last) = self.list.last_mut() {
            receipt.end_offset = receipt.end_offset.max(last.end_offset);
            if receipt.target_offset <= last.target_offset {
                if !last.is_rewound {
                    last.end_offset = receipt.end_offset;
                }
                return;
            }
        }
        if self.list.len() >= RECEIPTS_MAX {
            self.thin(receipt.end_offset);
        }
        self.list.push(receipt);
    }

    /// Removes the receipt that leaves the smallest gap for its distance from `end`.
    fn thin(&mut self, end: i64) {
        let rewind = self.list.iter().rposition(|one| one.is_rewound);
        let neighbours = self.list.iter().zip(self.list.iter().skip(2));
        let candidates = (1..).zip(neighbours).filter(|one| Some(one.0) != rewind);
        let cheapest = candidates.min_by_key(|(_, (before, after))| {
            let gap = after.end_offset.saturating_sub(before.end_offset);
            let distance = end.saturating_sub(after.end_offset).max(1);
            gap.saturating_mul(1024).div_euclid(distance)
        });
        if let Some((index, _)) = cheapest {
            self.list.remove(index);
        }
    }

    /// The offsets from `cursor` on are waiting to be sent, except for the skipped ones.
    pub fn rewind(&mut self, cursor: i64) {
        if let Some(newest) = self.newest().filter(|one| one.end_offset > cursor) {
            self.list.retain(|one| one.end_offset <= cursor);
            self.list.push(Receipt {
                end_offset: cursor,
                is_rewound: true,
                ..newest
            });
        }
        self.first_offset = self.first_offset.min(cursor);
        let waiting = Vec::from_iter(std::iter::once(cursor..i64::MAX));
        let waiting = (self.skipped.iter()).fold(waiting, |rest, skipped| subtract(&rest, skipped));
        for offsets in waiting {
            self.remove_lost(&offsets);
        }
    }

    /// A replay is not to send these offsets.
    pub fn add_skipped(&mut self, offsets: Range<i64>) {
        self.skipped.push(offsets);
        self.tidy_skipped();
    }

    /// A replay that reaches these offsets is to send them.
    pub fn remove_skipped(&mut self, offsets: &Range<i64>) {
        self.skipped = subtract(&self.skipped, offsets);
        self.tidy_skipped();
    }

    /// Ranges that are apart are never joined, because that would skip the records between them.
    fn tidy_skipped(&mut self) {
        merge_ranges(&mut self.skipped, usize::MAX);
        let excess = self.skipped.len().saturating_sub(SKIPPED_RANGES_MAX);
        self.skipped.drain(..excess);
    }

    /// Notes source offsets that the centre has lost.
    pub fn add_lost(&mut self, offsets: Range<i64>) {
        self.lost.push(offsets);
        merge_ranges(&mut self.lost, CENTRE_LOST_RANGES_MAX);
    }

    /// These offsets no longer count as lost.
    pub fn remove_lost(&mut self, offsets: &Range<i64>) {
        self.lost = subtract(&self.lost, offsets);
        merge_ranges(&mut self.lost, CENTRE_LOST_RANGES_MAX);
    }

    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer(vec![VERSION]);
        out.number(&self.leader_epoch.to_be_bytes());
        out.number(&self.target.to_be_bytes());
        out.number(&self.first_offset.to_be_bytes());
        out.number(&self.covered_offset.to_be_bytes());
        out.number(&[u8::try_from(self.list.len()).unwrap_or(u8::MAX)]);
        for receipt in &self.list {
            out.number(&receipt.end_offset.to_be_bytes());
            out.number(&receipt.target_offset.to_be_bytes());
            out.number(&[u8::from(receipt.is_rewound) | (u8::from(receipt.is_inferred) << 1)]);
        }
        let overdue = Vec::from_iter(self.overdue.iter().flat_map(|overdue| {
            let offsets = &overdue.source_offsets;
            [offsets.start, offsets.end, overdue.target_offset]
        }));
        let range_count = self.lost.len() + self.skipped.len() + overdue.len();
        out.number(&[u8::try_from(range_count).unwrap_or(u8::MAX)]);
        for offsets in &self.lost {
            out.number(&offsets.start.to_be_bytes());
            out.number(&offsets.end.to_be_bytes());
        }
        // Release 0.7.0 reads a reversed range as an empty one, and so skips nothing.
        for offsets in &self.skipped {
            out.number(&offsets.end.to_be_bytes());
            out.number(&offsets.start.to_be_bytes());
        }
        // Release 0.8.0 ignores an empty range, but would reject a further field.
        for offset in overdue {
            out.number(&offset.to_be_bytes());
            out.number(&offset.to_be_bytes());
        }
        for destination in &self.earlier {
            destination.encode(&mut out);
        }
        out.0
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`ProgressError`].
    pub fn decode(value: &[u8]) -> Result<Self, ProgressError> {
        let mut reader = Reader(value);
        let mut receipts = Self::read(&mut reader)?;
        while !reader.0.is_empty() {
            receipts.earlier.reserve_exact(1);
            receipts.earlier.push(Destination::decode(&mut reader)?);
        }
        Ok(receipts)
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, ProgressError> {
        reader.version()?;
        let mut receipts = Self {
            leader_epoch: i32::from_be_bytes(reader.take("leader epoch")?),
            target: u64::from_be_bytes(reader.take("target")?),
            first_offset: i64::from_be_bytes(reader.take("first offset")?),
            covered_offset: i64::from_be_bytes(reader.take("covered offset")?),
            ..Self::default()
        };
        for _ in 0..reader.byte("receipts")? {
            let end_offset = i64::from_be_bytes(reader.take("end offset")?);
            let target_offset = i64::from_be_bytes(reader.take("target offset")?);
            let flags = reader.byte("flags")?;
            receipts.add(Receipt {
                end_offset,
                target_offset,
                is_rewound: flags & 1 != 0,
                is_inferred: flags & 2 != 0,
            });
        }
        let mut overdue = Vec::new();
        for _ in 0..reader.byte("lost ranges")? {
            let first = i64::from_be_bytes(reader.take("first lost offset")?);
            let second = i64::from_be_bytes(reader.take("end of lost offsets")?);
            match first.cmp(&second) {
                Ordering::Less => receipts.add_lost(first..second),
                Ordering::Greater => receipts.add_skipped(second..first),
                Ordering::Equal => overdue.push(first),
            }
        }
        if let [start, end, target_offset] = *overdue {
            receipts.overdue = Some(Box::new(Overdue {
                source_offsets: start..end,
                target_offset,
            }));
        }
        Ok(receipts)
    }
}

/// The parts of `ranges` outside of `removed`.
fn subtract(ranges: &[Range<i64>], removed: &Range<i64>) -> Vec<Range<i64>> {
    let outside = |range: &Range<i64>| {
        let before = range.start..range.end.min(removed.start);
        [before, range.start.max(removed.end)..range.end]
    };
    let parts = ranges.iter().flat_map(outside);
    parts.filter(|part| !part.is_empty()).collect()
}

/// Sorts ranges and joins those that touch. Above `count_max`, the closest ones are joined too.
pub fn merge_ranges(ranges: &mut Vec<Range<i64>>, count_max: usize) {
    ranges.retain(|one| !one.is_empty());
    ranges.stable_sort_by_key(|one| one.start);
    loop {
        let pairs = ranges.iter().zip(ranges.iter().skip(1));
        let gaps = pairs.map(|(one, next)| next.start.saturating_sub(one.end));
        let closest = gaps.zip(0..).min();
        let Some((_, index)) = closest.filter(|one| one.0 <= 0 || ranges.len() > count_max) else {
            return;
        };
        let next = ranges.remove(index + 1);
        if let Some(one) = ranges.get_mut(index) {
            one.end = one.end.max(next.end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Overdue, RECEIPTS_MAX, Receipt, Receipts};

    fn after(batches: i64) -> Receipts {
        let mut receipts = Receipts::default();
        (1..=batches).for_each(|end| receipts.add(Receipt::new(end, end - 1)));
        receipts
    }

    #[test]
    fn a_receipt_is_near_each_offset_in_proportion_to_its_age() {
        let receipts = after(100_000);
        assert_eq!(receipts.list.len(), RECEIPTS_MAX);
        let ages = Vec::from_iter(receipts.list.iter().map(|one| 100_001 - one.end_offset));
        assert!(ages.is_sorted_by(|old, new| *old <= 8 * new), "{ages:?}");
    }

    #[test]
    fn the_value_is_decoded_and_every_prefix_is_refused() {
        let mut receipts = after(50);
        for offsets in [30..45, 0..10, 5..12] {
            receipts.add_lost(offsets);
        }
        receipts.add_skipped(43..50);
        receipts.rewind(40);
        receipts.remove_lost(&(2..4));
        assert_eq!(receipts.lost, [0..2, 4..12, 30..40, 43..45]);
        receipts.overdue = Some(Box::new(Overdue {
            source_offsets: 12..30,
            target_offset: 12,
        }));
        let value = receipts.encode();
        assert_eq!(Receipts::decode(&value), Ok(receipts));
        for end in 0..value.len() {
            assert!(Receipts::decode(&value[..end]).is_err(), "{end}");
        }
    }
}
