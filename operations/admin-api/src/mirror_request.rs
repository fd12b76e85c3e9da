//! `POST /mirrors/NAME/request/TOPIC`
//!
//! A request first measures the selected records, and then copies them. One call does a part of
//! that. Its response is the whole state of the request, and the body of the next call.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Bytes of records above which a request must be forced.
pub const UNFORCED_BYTES_MAX: u64 = 256 << 20;

/// How far a request is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// It counts the selected records.
    Measuring,
    /// It copies them.
    Copying,
    /// The copies are stored, or the dry run has ended.
    Done,
}

/// The state of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Requested {
    /// The local topic that gets the copies.
    pub target: String,
    /// How far it is.
    pub stage: Stage,
    /// All partitions of the requested topic.
    pub partitions: Vec<RequestedPartition>,
}

/// The selected records of one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RequestedPartition {
    /// The index of the partition.
    pub partition: i32,
    /// Their number.
    pub records: u64,
    /// The size of their keys, values and headers.
    pub bytes: u64,
    /// How many of them this request has written to the target.
    pub copied_records: u64,
    /// How many it has not written, because an equal request had passed their offsets.
    #[serde(default)]
    pub skipped_records: u64,
    /// Whether the start of the interval may have been deleted.
    pub may_lack_start: bool,
    /// From the first of them to the offset after the last.
    pub offsets: Option<Range<i64>>,
    /// The offsets that this stage has yet to read.
    pub remaining: Range<i64>,
}

impl Requested {
    /// The number of selected records.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.sum(|row| row.records)
    }

    /// Their size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.sum(|row| row.bytes)
    }

    /// How many of them this request has written to the target.
    #[must_use]
    pub fn copied_records(&self) -> u64 {
        self.sum(|row| row.copied_records)
    }

    /// How many of them an equal request had passed.
    #[must_use]
    pub fn skipped_records(&self) -> u64 {
        self.sum(|row| row.skipped_records)
    }

    fn sum(&self, field: fn(&RequestedPartition) -> u64) -> u64 {
        let values = self.partitions.iter().map(field);
        values.fold(0, u64::saturating_add)
    }

    /// The partition to read next; `None` at the end of a stage.
    pub fn next_partition(&mut self) -> Option<&mut RequestedPartition> {
        let mut rows = self.partitions.iter_mut();
        rows.find(|row| !row.remaining.is_empty())
    }

    /// Ends a stage. The copy reads only the offsets in which the measurement has found records.
    pub fn begin_next_stage(&mut self, is_dry_run: bool) {
        if self.stage != Stage::Measuring || is_dry_run {
            self.stage = Stage::Done;
            return;
        }
        self.stage = Stage::Copying;
        for row in &mut self.partitions {
            row.remaining = row.offsets.clone().unwrap_or_default();
        }
    }
}

impl RequestedPartition {
    /// Adds measured records, which follow the earlier ones.
    pub fn add_measured(&mut self, offsets: Range<i64>, records: u64, bytes: u64) {
        let end = offsets.end;
        self.offsets.get_or_insert(offsets).end = end;
        self.records = self.records.saturating_add(records);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Counts the records that the copy has found, of which it has written `copied`.
    pub const fn add_copied(&mut self, found: u64, copied: u64) {
        let skipped = found.saturating_sub(copied);
        self.copied_records = self.copied_records.saturating_add(copied);
        self.skipped_records = self.skipped_records.saturating_add(skipped);
    }
}
