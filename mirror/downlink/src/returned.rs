//! Fetched records that carry this gateway's origin header.
//!
//! What it is        the test that tells the gateway's own record from a reply that a program at
//!                   the centre wrote with its headers: a copy has the key, value and headers of
//!                   the local original that the header names. If that is no longer stored, a copy
//!                   is what a mirror produced to the original's target topic.
//! Invariants        1. in doubt a record is a reply. That cannot close a loop, because no topic
//!                   that a downlink fills is forwarded.

use std::collections::BTreeMap;

use kafka_lite::order::StableSort;
use kafka_lite::record_batch::{BatchHeader, BatchView, DecompressLimits, Record};
use mirror_state::SourceKey;
use mirror_state::origin::{Site, is_mirror_header, is_mirrored, read_text_delivery, stable_hash};
use mirror_state::schemas::{Ids, ids_of, with_id};
use serde::{Deserialize, Serialize};

/// A fetched record that claims to be a copy of a local one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Returned {
    /// Its offset at the centre.
    pub centre_offset: i64,
    /// Offset of the original.
    pub offset: i64,
    /// Of its key, value and own headers, to compare with [`fingerprints`].
    pub fingerprint: u64,
    /// Whether it was produced in the way of a mirror.
    pub is_mirrored: bool,
}

impl Returned {
    /// Whether it is the gateway's own record, given the fingerprint of its original if that is
    /// still stored, and whether it was fetched from the original's target topic.
    #[must_use]
    pub fn is_copy(&self, original: Option<u64>, is_in_target: bool) -> bool {
        match original {
            Some(original) => original == self.fingerprint,
            None => is_in_target && self.is_mirrored,
        }
    }
}

/// Such records among these batches, by the partition of their originals and in their order there.
pub(super) fn find(batches: &[u8], site: &Site) -> BTreeMap<SourceKey, Vec<Returned>> {
    let mut found: BTreeMap<SourceKey, Vec<Returned>> = BTreeMap::new();
    visit(batches, |batch, record| {
        if let Some(origin) = site.own_origin(record.headers) {
            found.entry(origin.source).or_default().push(Returned {
                centre_offset: record.offset,
                offset: origin.offset,
                fingerprint: fingerprint(record),
                is_mirrored: is_mirrored(batch, record.headers),
            });
        }
    });
    for records in found.values_mut() {
        records.stable_sort_by_key(|record| record.offset);
    }
    found
}

/// The fingerprints of the records of local batches, by offset, with these schema ids translated.
#[must_use]
pub fn fingerprints(pieces: &[impl AsRef<[u8]>], ids: &Ids) -> BTreeMap<i64, u64> {
    let (mut all, mut key, mut value) = (BTreeMap::new(), Vec::new(), Vec::new());
    for piece in pieces {
        visit(piece.as_ref(), |_, record| {
            let [key_id, value_id] = ids_of(record).map(|id| ids.get(&id?).copied());
            let translated = Record {
                key: with_id(record.key, key_id, &mut key),
                value: with_id(record.value, value_id, &mut value),
                ..*record
            };
            all.insert(record.offset, fingerprint(&translated));
        });
    }
    all
}

pub(super) fn fingerprint(record: &Record<'_>) -> u64 {
    let hash = |bytes: Option<&[u8]>| bytes.map_or(0, stable_hash);
    let headers = record.headers.filter(|header| !is_mirror_header(header));
    let fields = headers.flat_map(|header| match read_text_delivery(&header) {
        Some(original) => [stable_hash(header.key), stable_hash(&original)],
        None => [stable_hash(header.key), hash(header.value)],
    });
    let fields = [record.key, record.value]
        .map(hash)
        .into_iter()
        .chain(fields);
    fields.fold(0, |all, field| stable_hash(&(all ^ field).to_be_bytes()))
}

/// Visits the records up to the first batch that cannot be read; whoever takes them reports that.
fn visit(mut batches: &[u8], mut each: impl FnMut(&BatchHeader, &Record<'_>)) {
    let mut scratch = Vec::new();
    while let Ok(Some((view, rest))) = BatchView::split_first(batches) {
        batches = rest;
        let Ok(records) = view.records(&DecompressLimits::default(), &mut scratch) else {
            return;
        };
        for record in records.map_while(Result::ok) {
            each(view.header(), &record);
        }
    }
}
