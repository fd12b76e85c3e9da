//! Fetched records that carry this gateway's origin header.
//!
//! What it is        the test that tells the gateway's own record from a reply that a program at
//!                   the centre wrote with its headers: the header names the local original, and a
//!                   reply has another key or value.
//! Invariants        1. a record whose original is no longer stored counts as the gateway's own.

use std::collections::BTreeMap;

use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};

use crate::origin::{Site, stable_hash};
use crate::output::SourceKey;

/// A fetched record that claims to be a copy of a local one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Returned {
    /// Its offset at the centre.
    pub centre_offset: i64,
    /// Offset of the original.
    pub offset: i64,
    /// Of its key and value, to compare with [`fingerprints`].
    pub fingerprint: u64,
}

/// Such records among these batches, by the partition of their originals and in their order there.
pub(super) fn find(batches: &[u8], site: &Site) -> BTreeMap<SourceKey, Vec<Returned>> {
    let mut found: BTreeMap<SourceKey, Vec<Returned>> = BTreeMap::new();
    visit(batches, |record| {
        if let Some(origin) = site.own_origin(record.headers) {
            found.entry(origin.source).or_default().push(Returned {
                centre_offset: record.offset,
                offset: origin.offset,
                fingerprint: fingerprint(record),
            });
        }
    });
    for records in found.values_mut() {
        records.sort_by_key(|record| record.offset);
    }
    found
}

/// The fingerprints of the records of local batches, by offset.
#[must_use]
pub fn fingerprints(pieces: &[impl AsRef<[u8]>]) -> BTreeMap<i64, u64> {
    let mut all = BTreeMap::new();
    for piece in pieces {
        visit(piece.as_ref(), |record| {
            all.insert(record.offset, fingerprint(record));
        });
    }
    all
}

fn fingerprint(record: &Record<'_>) -> u64 {
    let hash = |bytes: Option<&[u8]>| bytes.map_or(0, stable_hash);
    hash(record.key).rotate_left(32) ^ hash(record.value)
}

/// Visits the records up to the first batch that cannot be read; whoever takes them reports that.
fn visit(mut batches: &[u8], mut each: impl FnMut(&Record<'_>)) {
    let mut scratch = Vec::new();
    while let Ok(Some((view, rest))) = BatchView::split_first(batches) {
        batches = rest;
        let Ok(records) = view.records(&DecompressLimits::default(), &mut scratch) else {
            return;
        };
        for record in records.map_while(Result::ok) {
            each(&record);
        }
    }
}
