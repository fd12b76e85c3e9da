//! Recognises the batches in flight at a centre that returns records without their producer id, as
//! services may that store records in another form than Kafka's batches.
//!
//! The origin header alone proves no delivery, because a gateway that was restored from a backup
//! uses its offsets again. So the records must also have the number and the largest timestamp that
//! the intent has. Where the centre replaces timestamps, the delivery stays unknown.

use std::collections::BTreeMap;

use mirror_state::progress::Intent;

/// The records that a scan has seen in the offsets of one intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    count: i32,
    last_offset: i64,
    max_timestamp: i64,
}

impl Seen {
    const NOTHING: Self = Self {
        count: 0,
        last_offset: -1,
        max_timestamp: -1,
    };
}

/// The intents of which a scan has seen records, but no proof, by their first offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AnonymousRecords {
    unproven: BTreeMap<i64, Seen>,
    /// Some intent has all its records at the centre, with other timestamps.
    has_mismatch: bool,
}

impl AnonymousRecords {
    /// Notes a record with a source offset of `intent`. Returns whether that proves its delivery.
    pub(super) fn add(&mut self, intent: &Intent, offset: i64, timestamp: i64) -> bool {
        let seen = (self.unproven.entry(intent.first_offset)).or_insert(Seen::NOTHING);
        if offset <= seen.last_offset {
            *seen = Seen::NOTHING;
        }
        seen.count += 1;
        seen.last_offset = offset;
        seen.max_timestamp = seen.max_timestamp.max(timestamp);
        if seen.count != intent.records {
            return false;
        }
        let is_proven = intent.max_timestamp >= 0 && seen.max_timestamp == intent.max_timestamp;
        self.has_mismatch |= !is_proven;
        if is_proven {
            self.unproven.remove(&intent.first_offset);
        }
        is_proven
    }

    /// Notes a record in the offsets of `intent` that may be of another lane.
    pub(super) fn add_doubtful(&mut self, intent: &Intent) {
        (self.unproven.entry(intent.first_offset)).or_insert(Seen::NOTHING);
    }

    /// Whether some batch may or may not have arrived.
    pub(super) fn has_unproven(&self) -> bool {
        !self.unproven.is_empty()
    }

    /// Whether that will not change in the rest of the scan.
    pub(super) fn is_undecidable(&self) -> bool {
        self.has_mismatch && self.has_unproven()
    }
}
