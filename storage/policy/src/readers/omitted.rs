//! The history that a mirror or a bridge with `start = "latest"` leaves out, as the catalog has it.
//!
//! Layout: `docs/formats/catalog.md`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::LogKey;

const VERSION: u8 = 1;

/// A topic id, a partition, a leader epoch and an offset.
const RECORD_BYTES: usize = 32;

/// Records of one entry, which is limited to 64 KiB.
const RECORDS_PER_ENTRY: usize = 2000;

/// The end of the history that a reader leaves out of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OmittedEnd {
    /// That of the last omitted record. The offset holds only up to the end of this epoch, because
    /// the log may have lost its end and grown again.
    pub leader_epoch: u32,
    /// The first offset to forward.
    pub offset: i64,
}

/// The values of the entries, at least one. Of the replicas of a partition, the newest counts.
pub fn encode(ends: &[(LogKey, OmittedEnd)]) -> Vec<Vec<u8>> {
    let mut newest = BTreeMap::new();
    for (key, end) in ends {
        let known = newest.entry(key_bytes(*key)).or_insert(*end);
        *known = (*end).max(*known);
    }
    let mut records = Vec::new();
    for (key, end) in newest {
        records.extend(key);
        records.extend(end.leader_epoch.to_be_bytes());
        records.extend(end.offset.to_be_bytes());
    }
    if records.is_empty() {
        return vec![vec![VERSION]];
    }
    let parts = records.chunks(RECORDS_PER_ENTRY * RECORD_BYTES);
    parts.map(|part| [&[VERSION], part].concat()).collect()
}

fn key_bytes(key: LogKey) -> Vec<u8> {
    [&key.topic_id[..], &key.partition.to_be_bytes()].concat()
}

/// A partition's end, if it is in this value.
pub fn find(value: &[u8], key: LogKey) -> Option<OmittedEnd> {
    let (records, _) = value.strip_prefix(&[VERSION])?.as_chunks::<RECORD_BYTES>();
    let key = key_bytes(key);
    let index = records.partition_point(|record| record.as_slice() < key.as_slice());
    let (epoch, offset) = records
        .get(index)?
        .strip_prefix(key.as_slice())?
        .split_first_chunk()?;
    Some(OmittedEnd {
        leader_epoch: u32::from_be_bytes(*epoch),
        offset: i64::from_be_bytes(offset.try_into().ok()?),
    })
}

#[cfg(test)]
mod tests {
    use super::{LogKey, OmittedEnd, encode, find};

    fn key(partition: i32) -> LogKey {
        LogKey {
            topic_id: [7; 16],
            partition,
        }
    }

    fn end(leader_epoch: u32, offset: i64) -> OmittedEnd {
        OmittedEnd {
            leader_epoch,
            offset,
        }
    }

    #[test]
    fn each_partition_is_found_among_the_entries_with_its_newest_replica() {
        let mut ends = Vec::from_iter((0..5000).rev().map(|index| (key(2 * index), end(3, 10))));
        ends.extend([(key(0), end(2, 99)), (key(9998), end(3, 12))]);
        let values = encode(&ends);
        assert_eq!(values.len(), 3);
        let end_of = |partition| values.iter().find_map(|value| find(value, key(partition)));
        assert_eq!([end_of(0), end_of(4000)], [Some(end(3, 10)); 2]);
        assert_eq!(end_of(9998), Some(end(3, 12)));
        assert_eq!([end_of(1), end_of(9999)], [None; 2]);
        assert_eq!(encode(&[]), [[1]]);
    }
}
