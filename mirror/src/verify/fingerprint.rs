//! Tells a record's copy at the centre from another record with the same origin header. A gateway
//! that was restored, cloned or promoted has given the same offsets to different records.
//!
//! Invariants        1. records differ only if both their content and their timestamp do, because a
//!                      transform may have changed the one, and the centre the other.

use std::collections::BTreeMap;

use kafka_lite::record_batch::{BatchHeader, Record, TimestampType};
use mirror_state::origin::{TIMESTAMP_HEADER, read_timestamp, stable_hash};
use serde::{Deserialize, Serialize};

use super::{Origins, SourceId};

/// Bytes of the prefix with a schema id, which the mirror may have translated.
const SCHEMA_PREFIX_BYTES: usize = 5;

/// Hashes of a record's key and value, and of its original timestamp, which is 0 if unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(u16, u16);

/// How a record at the centre compares with the gateway's record of the same origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Likeness {
    Same,
    /// It is another record, or it was changed on the way.
    Similar,
    Different,
}

impl Fingerprint {
    /// The fingerprint of a record on the gateway.
    pub(crate) fn of_original(record: &Record<'_>) -> Self {
        Self::new(record, Some(record.timestamp))
    }

    /// The fingerprint of a record at the centre, which may have set the timestamp.
    pub(crate) fn of_copy(batch: &BatchHeader, record: &Record<'_>) -> Self {
        let is_kept = batch.timestamp_type() == TimestampType::CreateTime;
        Self::new(record, is_kept.then_some(record.timestamp))
    }

    fn new(record: &Record<'_>, timestamp: Option<i64>) -> Self {
        let [key, value] = [record.key, record.value].map(|bytes| match bytes {
            Some(bytes @ [0, ..]) => stable_hash(bytes.get(SCHEMA_PREFIX_BYTES..).unwrap_or(bytes)),
            Some(_) | None => stable_hash(bytes.unwrap_or_default()),
        });
        let mut headers = record.headers;
        let replaced = headers.find(|header| header.key == TIMESTAMP_HEADER);
        let original = replaced.and_then(|header| read_timestamp(header.value?));
        let timestamp = original
            .or(timestamp)
            .map(|ms| stable_hash(&ms.to_be_bytes()));
        Self(
            shorten(key.rotate_left(1) ^ value),
            timestamp.map_or(0, |hash| shorten(hash).max(1)),
        )
    }

    /// Compares this copy with the original. `is_transformed`: its content is expected to differ.
    pub(super) fn compare(self, original: Self, is_transformed: bool) -> Likeness {
        let has_content = is_transformed || self.0 == original.0;
        let has_timestamp = self.1 == 0 || self.1 == original.1;
        match (has_content, has_timestamp) {
            (true, true) => Likeness::Same,
            (false, false) => Likeness::Different,
            (true, false) | (false, true) => Likeness::Similar,
        }
    }
}

fn shorten(hash: u64) -> u16 {
    u16::try_from(hash % u64::from(u16::MAX)).unwrap_or(0)
}

/// A record of this gateway at the centre.
#[derive(Clone, Copy, Debug)]
pub(super) struct Copied {
    /// The source offset in its origin header.
    pub(super) offset: i64,
    pub(super) is_retry: bool,
    pub(super) producer_id: i64,
    pub(super) fingerprint: Fingerprint,
}

impl Origins {
    /// The records by source, in the order of the centre's log.
    pub(super) fn by_source(&self) -> BTreeMap<SourceId, Vec<Copied>> {
        let groups = self.fingerprints.iter();
        let mut fingerprints = groups
            .flat_map(|(producer_id, group)| group.iter().map(|print| (*producer_id, *print)));
        let mut sources: BTreeMap<SourceId, Vec<Copied>> = BTreeMap::new();
        for (id, offsets, is_retry) in &self.runs {
            let copies = offsets.clone().zip(&mut fingerprints);
            let copies = copies.map(|(offset, (producer_id, fingerprint))| Copied {
                offset,
                is_retry: *is_retry,
                producer_id,
                fingerprint,
            });
            sources.entry(*id).or_default().extend(copies);
        }
        sources
    }
}
